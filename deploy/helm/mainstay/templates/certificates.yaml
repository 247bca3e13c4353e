{{- /*
Helm generates no certificates itself. Nothing would renew them, and wherever `lookup` is unavailable, as in Argo CD, each
upgrade would replace the CA and split the cluster.
*/}}
{{- if eq .Values.tls.source "cert-manager" }}
{{- $name := include "mainstay.name" . }}
{{- $service := print $name "." .Release.Namespace }}
{{- $issuer := .Values.tls.issuerRef | default (dict "name" (print $name "-ca")) }}
{{- if not .Values.tls.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "mainstay.metadata" (list . "-self-signed" "tls") | nindent 2 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "mainstay.metadata" (list . "-ca" "tls") | nindent 2 }}
spec:
  secretName: {{ $name }}-ca
  issuerRef: {name: {{ $name }}-self-signed}
  isCA: true
  commonName: {{ $name }}-ca
  duration: 87600h
  # A renewed CA keeps its key, so that the certificates in use stay valid.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "mainstay.metadata" (list . "-ca" "tls") | nindent 2 }}
spec:
  ca: {secretName: {{ $name }}-ca}
{{- end }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "mainstay.metadata" (list . "-member" "tls") | nindent 2 }}
spec:
  secretName: {{ include "mainstay.memberSecret" . }}
  issuerRef: {{ toJson $issuer }}
  commonName: {{ $name }}-member
  dnsNames:
    - "*.{{ include "mainstay.domain" . }}"
    - "{{ $service }}.svc.{{ .Values.clusterDomain }}"
    - "{{ $service }}.svc"
    - "{{ $service }}"
    - "{{ $name }}"
    - localhost
    {{- range .Values.tls.extraDnsNames }}
    - {{ toJson . }}
    {{- end }}
  ipAddresses: [127.0.0.1]
  usages: [digital signature, server auth, client auth]
  # The alert rules and `etcdctl doctor` warn 30 days before a certificate expires.
  renewBefore: 1080h
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "mainstay.metadata" (list . "-client" "tls") | nindent 2 }}
spec:
  secretName: {{ include "mainstay.clientSecret" . }}
  issuerRef: {{ toJson $issuer }}
  # With authentication enabled, this is the user name. A backup needs the root role.
  commonName: root
  usages: [digital signature, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
{{- end }}
