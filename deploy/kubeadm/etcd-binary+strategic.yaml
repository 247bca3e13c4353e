# A patch for `kubeadm --patches DIR`: runs Mainstay's binary from the host in the official etcd image.
# Pass --patches to every kubeadm init, join and upgrade, because kubeadm does not remember it. See docs/deploy/kubernetes.md.
spec:
  containers:
    - name: etcd
      # A member is not ready while it repairs its database. kubeadm's probe would restart it after four minutes, and the
      # repair would begin again. This allows a day.
      startupProbe:
        failureThreshold: 8640
      volumeMounts:
        - name: mainstay
          mountPath: /usr/local/bin/etcd
          readOnly: true
  volumes:
    - name: mainstay
      hostPath:
        path: /opt/mainstay/etcd
        # If the file is missing, the pod does not start, instead of running upstream etcd.
        type: File
