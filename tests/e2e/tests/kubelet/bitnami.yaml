# Upstream etcd with the names, the user and the directory layout of Bitnami's chart, but without its scripts.
apiVersion: v1
kind: Secret
metadata: {name: old}
stringData: {etcd-root-password: secret}
---
apiVersion: v1
kind: Service
metadata: {name: old-headless}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: etcd}
  ports: [{name: peer, port: 2380}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: old}
spec:
  replicas: 3
  serviceName: old-headless
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: etcd}
  template:
    metadata:
      labels: {app.kubernetes.io/name: etcd}
    spec:
      securityContext: {runAsUser: 1001, runAsGroup: 1001, fsGroup: 1001}
      containers:
        - name: etcd
          image: localhost/upstream:test
          env:
            - {name: ETCD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: DOMAIN, value: old-headless.$(NAMESPACE).svc.cluster.local}
          command:
            - etcd
            - --data-dir=/bitnami/etcd/data
            - --listen-client-urls=http://0.0.0.0:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --advertise-client-urls=http://$(ETCD_NAME).$(DOMAIN):2379
            - --initial-advertise-peer-urls=http://$(ETCD_NAME).$(DOMAIN):2380
            - --initial-cluster=old-0=http://old-0.$(DOMAIN):2380,old-1=http://old-1.$(DOMAIN):2380,old-2=http://old-2.$(DOMAIN):2380
            - --initial-cluster-token=etcd-cluster-k8s
          volumeMounts: [{name: data, mountPath: /bitnami/etcd}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 8Gi}}
