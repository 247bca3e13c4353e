{{- if and .Values.monitoring.enabled (not .Values.restore.enabled) }}
{{- $release := print .Release.Namespace "/" (include "mainstay.name" .) }}
{{- /* The dashboard and the rules take a job whose name contains "etcd" for a cluster, so the backup's must not. */}}
{{- $job := print "etcd/" $release }}
{{- range $component := ternary (list "member" "backup") (list "member") (.Values.backup.enabled | default false) }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- $metadata := include "mainstay.metadata" (list $ (print "-" $component) $component) | fromYaml }}
  {{- mergeOverwrite $metadata (dict "labels" $.Values.monitoring.labels) | toYaml | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "mainstay.selector" (list $ $component) | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      # The default instance is the pod's address, which changes with every restart.
      relabelings:
        {{- if eq $component "member" }}
        - {action: replace, targetLabel: job, replacement: {{ quote $job }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
        {{- else }}
        - {action: replace, targetLabel: job, replacement: mainstay-backup}
        - {action: replace, targetLabel: instance, replacement: {{ quote $release }}}
        {{- end }}
{{- end }}
{{- if .Values.monitoring.rules }}
{{- /* The rules are restricted to this release, so that two releases do not raise each other's alerts. */}}
{{- $rules := .Files.Get "rules/etcd.rules.yaml" | replace `job=~".*etcd.*"` (printf "job=%q" $job) }}
{{- $groups := (replace "journalctl -u etcd" "kubectl logs" $rules | fromYaml).groups }}
{{- if .Values.backup.enabled }}
{{- $rules = regexReplaceAll `mainstay_backup_\w+` (.Files.Get "rules/backup.rules.yaml") (printf "${0}{instance=%q}" $release) }}
{{- $groups = concat $groups (fromYaml $rules).groups }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- $metadata := include "mainstay.metadata" (list . "" "member") | fromYaml }}
  {{- mergeOverwrite $metadata (dict "labels" .Values.monitoring.labels) | toYaml | nindent 2 }}
spec:
  groups:
    {{- toYaml $groups | nindent 4 }}
{{- end }}
{{- end }}
