{{- /*
A generated Secret; takes (list $ NAME KEY NEW_VALUE). It outlives the release, as the volumes do. It
is immutable, so that a rendering without `lookup` cannot replace the value of a running cluster.
*/ -}}
{{- define "ottla.generatedSecret" }}
{{- $root := first . }}
{{- $name := index . 1 }}
{{- $key := index . 2 }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ quote $root.Release.Namespace }}
  labels:
    {{- include "ottla.labels" $root | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
immutable: true
data:
  {{ $key }}: {{ lookup "v1" "Secret" $root.Release.Namespace $name | dig "data" $key (last . | b64enc) | quote }}
{{- end }}

{{- if not .Values.clusterSecret.existingSecret }}
{{- /* As in Kafka, a cluster id does not start with a dash, which tools would take for an option. */}}
{{- $id := regexReplaceAll "^[+]" (randBytes 16) "A" }}
{{- $secret := printf "ottla1.%s.%s" $id (randBytes 32) | replace "+" "-" | replace "/" "_" | replace "=" "" }}
{{- include "ottla.generatedSecret" (list . (include "ottla.clusterSecretName" .) "cluster.secret" $secret) }}
{{- end }}
{{- if and .Values.sasl.enabled (not .Values.sasl.superuser.existingSecret) }}
{{- include "ottla.generatedSecret" (list . (include "ottla.superuserSecretName" .) "password" (randAlphaNum 32)) }}
{{- end }}
{{- range $kind := list "connect" "sql" }}
{{- $values := get $.Values $kind }}
{{- if and $values.enabled (not $values.secretKey.existingSecret) }}
{{- include "ottla.generatedSecret" (list $ (include "ottla.workerSecretName" (list $ $kind)) "secret.key" (randAlphaNum 48)) }}
{{- end }}
{{- end }}
{{- if and (include "ottla.tokenSecretName" .) (not .Values.connect.tokenKey.existingSecret) }}
{{- include "ottla.generatedSecret" (list . (include "ottla.tokenSecretName" .) "token.key" (randAlphaNum 48)) }}
{{- end }}
