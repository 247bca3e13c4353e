{{/* The parts that the pods of members, backup and restore share. */}}

{{- define "mainstay.pod" -}}
automountServiceAccountToken: false
{{- /* For a Service named etcd, the links would be ETCD_* variables, which etcd reads as flags. */}}
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{/* Takes (list $ COMPONENT). Spreads the pods of that component. */}}
{{- define "mainstay.affinity" -}}
{{- $values := (first .).Values -}}
{{- $selector := dict "matchLabels" (include "mainstay.selector" . | fromYaml) | toJson -}}
affinity:
  {{- with $values.nodeAffinity }}
  nodeAffinity: {{ toJson . }}
  {{- end }}
  podAntiAffinity:
    {{- if $values.requireSeparateNodes }}
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector: {{ $selector }}
    {{- end }}
    preferredDuringSchedulingIgnoredDuringExecution:
      {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
      - weight: 100
        podAffinityTerm:
          topologyKey: {{ . }}
          labelSelector: {{ $selector }}
      {{- end }}
{{- end }}

{{- define "mainstay.container" -}}
{{- $image := .Values.image -}}
{{- if $image.digest -}}
image: {{ print $image.repository "@" $image.digest | quote }}
{{- else -}}
image: {{ print $image.repository ":" ($image.tag | default (print "v" .Chart.AppVersion)) | quote }}
{{- end }}
imagePullPolicy: {{ $image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/* Takes a list of the user's arguments. The kubelet would expand $(NAME) in them, and reduce $$ to $. */}}
{{- define "mainstay.literalArgs" -}}
{{- range . }}
- {{ replace "$" "$$" . | toJson }}
{{- end }}
{{- end }}

{{- define "mainstay.etcdctlTls" -}}
- {name: ETCDCTL_CACERT, value: /etc/etcd/tls/ca.crt}
- {name: ETCDCTL_CERT, value: /etc/etcd/tls/tls.crt}
- {name: ETCDCTL_KEY, value: /etc/etcd/tls/tls.key}
{{- end }}

{{/*
These two take a dict from a directory below /etc/etcd to the name of a Secret, which may be empty. Whole Secrets are
mounted, because the kubelet does not update a subPath when a certificate is renewed.
*/}}
{{- define "mainstay.secretMounts" -}}
{{- range $directory, $secret := . }}
{{- if $secret }}
- {name: {{ $directory }}, mountPath: /etc/etcd/{{ $directory }}, readOnly: true}
{{- end }}
{{- end }}
{{- end }}

{{- define "mainstay.secretVolumes" -}}
{{- range $directory, $secret := . }}
{{- if $secret }}
- name: {{ $directory }}
  secret: {secretName: {{ quote $secret }}, defaultMode: 288} # 0440
{{- end }}
{{- end }}
{{- end }}

{{/* Takes a `persistence` value. */}}
{{- define "mainstay.claimSpec" -}}
accessModes: [ReadWriteOnce]
{{- with .storageClass }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests:
    storage: {{ quote .size }}
{{- end }}
