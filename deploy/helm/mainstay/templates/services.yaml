apiVersion: v1
kind: Service
metadata:
  {{- include "mainstay.metadata" (list . "" "member") | nindent 2 }}
spec:
  selector:
    {{- include "mainstay.selector" (list . "member") | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "mainstay.metadata" (list . "-headless" "member") | nindent 2 }}
spec:
  clusterIP: None
  # Members must find each other before they can become ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "mainstay.selector" (list . "member") | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
