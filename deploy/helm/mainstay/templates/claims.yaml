{{- /*
The claims that the StatefulSet does not create. Helm keeps a claim that leaves the manifest, but `kubectl apply --prune`
deletes it whatever its annotations are. Without Helm, a claim therefore stays for as long as the values show that it may exist.
*/}}
{{- $name := include "mainstay.name" . }}
{{- $mayBePruned := not (include "mainstay.isConnected" .) }}
{{- $restore := .Values.restore }}
{{- $backup := .Values.backup }}

{{- $restored := 0 }}
{{- if $restore.enabled }}
{{- $restored = include "mainstay.initialMembers" . | splitList " " | len }}
{{- else if and $mayBePruned $restore.snapshot }}
{{- $restored = 1 }}
{{- else if and $mayBePruned (or $restore.revision $restore.point) }}
{{- /* The initial members may be fewer by now, because enabling authentication changes them. */}}
{{- $restored = min 3 .Values.replicas | int }}
{{- end }}
{{- range until $restored }}
---
# The StatefulSet uses this claim, because it has the name that it would choose itself.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $name }}-{{ . }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "mainstay.selector" (list $ "member") | nindent 4 }}
  annotations:
    {{- include "mainstay.keep" $ | nindent 4 }}
spec:
  {{- include "mainstay.claimSpec" (list $ $.Values.persistence dict) | nindent 2 }}
{{- end }}

{{- $isRunning := and $backup.enabled (not $restore.enabled) }}
{{- if and (or $isRunning (and $mayBePruned $backup.keep)) (not $backup.s3) (not $backup.existingClaim) }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "mainstay.metadata" (list . "-backup" "backup") | nindent 2 }}
  annotations:
    {{- include "mainstay.keep" . | nindent 4 }}
spec:
  {{- $claim := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (print $name "-backup") }}
  {{- include "mainstay.claimSpec" (list . $backup.persistence $claim) | nindent 2 }}
{{- end }}
