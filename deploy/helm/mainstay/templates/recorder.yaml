{{- /*
Records the start from inside Kubernetes, where it depends neither on hooks nor on how long Helm waits; see _state.tpl.
This is optional, because it needs a second image and the permission to create a Role.
*/}}
{{- if .Values.kubectlImage }}
{{- $name := include "mainstay.name" . }}
{{- $metadata := include "mainstay.metadata" (list . "-recorder" "hook") }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- $metadata | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- $metadata | nindent 2 }}
rules:
  # Server-side apply names the object in its URL, so even `create` can be restricted to one name.
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-state], verbs: [get, create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- $metadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-recorder}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-recorder, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- $metadata | nindent 2 }}
data:
  # The record has no labels, so that no tool takes it for a part of the release and prunes it.
  state.json: |
    {"apiVersion": "v1", "kind": "ConfigMap",
     "metadata": {"name": "{{ $name }}-state", "namespace": {{ quote .Release.Namespace }}},
     "data": {"ETCD_INITIAL_CLUSTER_STATE": "existing"}}
{{- if not (or .Values.restore.enabled .Values.maintenance) }}
{{- $pod := include "mainstay.etcdctlPod" (dict "root" . "args" (list "auth" "status") "records" true "restartPolicy" "OnFailure") }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "mainstay.jobMetadata" (list . "recorder" $pod) | nindent 2 }}
spec:
  # The cluster may start at any later time.
  backoffLimit: 1000000
  template:
    {{- $pod | nindent 4 }}
{{- end }}
{{- end }}
