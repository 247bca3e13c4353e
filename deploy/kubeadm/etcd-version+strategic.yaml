# A patch for `kubeadm --patches DIR`: keeps the data in a format that the binary of the etcd image can open.
# Set the value to the minor version in the image's tag. 3.5 is the default because it is the oldest one that Mainstay
# emulates: a cluster that has a later version rejects the member, and its data stays as it is. See docs/deploy/kubernetes.md.
spec:
  containers:
    - name: etcd
      env:
        - name: ETCD_EMULATED_VERSION
          value: "3.5"
