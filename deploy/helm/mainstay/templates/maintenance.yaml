{{- /* One pod for each volume, in which etcdutl can work on the files of the stopped member. */}}
{{- if .Values.maintenance }}
{{- $name := include "mainstay.name" . }}
{{- $isConnected := include "mainstay.isConnected" . }}
{{- $claimed := include "mainstay.podsWithClaims" . | fromJsonArray }}
{{- range $ordinal := until (int .Values.replicas) }}
{{- if or (not $isConnected) (has (print $name "-" $ordinal) $claimed) }}
---
apiVersion: v1
kind: Pod
metadata:
  {{- $metadata := include "mainstay.metadata" (list $ (print "-maintenance-" $ordinal) "maintenance") | fromYaml }}
  {{- include "mainstay.podMetadata" (list $ "maintenance") | fromYaml | mergeOverwrite $metadata | toYaml | nindent 2 }}
spec:
  terminationGracePeriodSeconds: 1
  {{- include "mainstay.pod" $ | nindent 2 }}
  {{- include "mainstay.affinity" (list $ "maintenance") | nindent 2 }}
  containers:
    - name: maintenance
      {{- include "mainstay.container" $ | nindent 6 }}
      # The image has no `sleep`. An unused gateway on the loopback address keeps the pod running, and opens no file.
      command: [/usr/local/bin/etcd, gateway, start]
      resources: {{ toJson $.Values.resources }}
      volumeMounts:
        - {name: data, mountPath: /var/lib/etcd}
        - {name: tmp, mountPath: /tmp}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: data-{{ $name }}-{{ $ordinal }}}
    - {name: tmp, emptyDir: {}}
{{- end }}
{{- end }}
{{- end }}
