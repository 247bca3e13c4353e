{{/* Names, labels and URLs. */}}

{{- define "mainstay.name" -}}
{{- if .Values.fullnameOverride -}}
{{ .Values.fullnameOverride }}
{{- else if contains .Chart.Name .Release.Name -}}
{{ .Release.Name }}
{{- else -}}
{{ .Release.Name }}-{{ .Chart.Name }}
{{- end -}}
{{- end }}

{{/* Takes (list $ COMPONENT). Pods carry no version label, so a new chart version alone restarts nothing. */}}
{{- define "mainstay.selector" -}}
app.kubernetes.io/name: {{ (first .).Chart.Name | quote }}
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* Takes (list $ NAME_SUFFIX COMPONENT). */}}
{{- define "mainstay.metadata" -}}
{{- $ := first . -}}
name: {{ print (include "mainstay.name" $) (index . 1) | quote }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  {{- include "mainstay.selector" (list $ (last .)) | nindent 2 }}
  app.kubernetes.io/version: {{ $.Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ $.Release.Service | quote }}
  helm.sh/chart: {{ print $.Chart.Name "-" $.Chart.Version | replace "+" "_" | quote }}
{{- end }}

{{/* Takes (list $ NAME POD). The pod of a Job cannot be changed, so another pod needs another name. */}}
{{- define "mainstay.jobMetadata" -}}
{{- $name := printf "%.45s-%s-%.8s" (include "mainstay.name" (first .)) (index . 1) (sha256sum (last .)) -}}
{{ set (include "mainstay.metadata" (list (first .) "" "hook") | fromYaml) "name" $name | toYaml }}
{{- end }}

{{/* The annotations with which Helm, Argo CD and Flux never delete an object. */}}
{{- define "mainstay.keep" -}}
helm.sh/resource-policy: keep
argocd.argoproj.io/sync-options: Prune=false,Delete=false
kustomize.toolkit.fluxcd.io/prune: disabled
{{- end }}

{{/* `cargo xtask release` adds the annotations to the chart that it publishes. */}}
{{- define "mainstay.publishedRepository" -}}
{{ index .Chart.Annotations "mainstay/image-repository" }}
{{- end }}

{{/* Another repository than the published one may have only the tag that all releases share. */}}
{{- define "mainstay.hasSharedTag" -}}
{{- $image := .Values.image -}}
{{- if and $image.repository (ne $image.repository (include "mainstay.publishedRepository" .)) (not $image.tag) (not $image.digest) -}}
true
{{- end -}}
{{- end }}

{{- define "mainstay.sharedTagWarning" -}}
WARNING: Mainstay's releases share the image tag v{{ .Chart.AppVersion }}, so an upgrade keeps the old binary. Set image.tag to the release's own tag, such as v{{ .Chart.AppVersion }}-mainstay.{{ splitList "+" .Chart.Version | first }}.
{{- end }}

{{- define "mainstay.image" -}}
{{- $image := .Values.image -}}
{{- $repository := $image.repository | default (include "mainstay.publishedRepository" .) -}}
{{- $registry := (.Values.global).imageRegistry | default $image.registry -}}
{{- $host := regexFind "^(localhost|[^/]*[.:][^/]*)/" $repository -}}
{{- if and $registry (not (and $host $image.repository)) -}}
{{- $repository = print (trimSuffix "/" $registry) "/" (trimPrefix $host $repository) -}}
{{- end -}}
{{- if $image.digest -}}
{{ $repository }}@{{ $image.digest }}
{{- else if include "mainstay.hasSharedTag" . -}}
{{ $repository }}:v{{ .Chart.AppVersion }}
{{- else -}}
{{ $repository }}:{{ $image.tag | default (index .Chart.Annotations "mainstay/image-tag") }}
{{- end -}}
{{- end }}

{{- define "mainstay.scheme" -}}
{{ eq .Values.tls.source "none" | ternary "http" "https" }}
{{- end }}

{{/* The domain in which each member has its name. */}}
{{- define "mainstay.domain" -}}
{{ include "mainstay.name" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "mainstay.clientUrl" -}}
{{ include "mainstay.scheme" . }}://{{ include "mainstay.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:2379
{{- end }}

{{/* Takes (list $ POD_NAME). */}}
{{- define "mainstay.peerUrl" -}}
{{ include "mainstay.scheme" (first .) }}://{{ last . }}.{{ include "mainstay.domain" (first .) }}:2380
{{- end }}

{{/*
The pods that create the cluster; the others join. Together with the token they determine the cluster id, so they stay
the same from 3 to 9 replicas. Only a single member can create the root user. A snapshot is restored only once, because
its volume may not be available on other nodes.
*/}}
{{- define "mainstay.initialMembers" -}}
{{- $name := include "mainstay.name" . -}}
{{- if or (eq (int .Values.replicas) 1) (.Values.auth).existingSecret .Values.restore.snapshot -}}
{{ $name }}-0
{{- else -}}
{{ $name }}-0 {{ $name }}-1 {{ $name }}-2
{{- end -}}
{{- end }}

{{/* Takes (list $ COUNT). The peer URLs of the first pods. */}}
{{- define "mainstay.peerUrls" -}}
{{- $ := first . -}}
{{- range $ordinal := until (int (last .)) -}}
{{ if $ordinal }},{{ end }}{{ include "mainstay.peerUrl" (list $ (print (include "mainstay.name" $) "-" $ordinal)) }}
{{- end -}}
{{- end }}

{{/* Takes (list $ TOKEN POD_NAME). The flags that etcd and a restore must agree on. */}}
{{- define "mainstay.identityArgs" -}}
{{- $ := first . -}}
{{- $cluster := list -}}
{{- range include "mainstay.initialMembers" $ | splitList " " -}}
{{- $cluster = append $cluster (print . "=" (include "mainstay.peerUrl" (list $ .))) -}}
{{- end -}}
- --name={{ last . }}
- --data-dir=/var/lib/etcd/data
- --initial-advertise-peer-urls={{ include "mainstay.peerUrl" . }}
- --initial-cluster={{ join "," $cluster }}
- --initial-cluster-token={{ index . 1 }}
{{- end }}

{{- define "mainstay.memberSecret" -}}
{{ .Values.tls.memberSecret | default (print (include "mainstay.name" .) "-member-tls") }}
{{- end }}

{{- define "mainstay.clientSecret" -}}
{{ .Values.tls.clientSecret | default (print (include "mainstay.name" .) "-client-tls") }}
{{- end }}
