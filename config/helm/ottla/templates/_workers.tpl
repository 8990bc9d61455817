{{/* Each template named worker… takes (list $ KIND). The kind is connect or sql. */}}
{{- define "ottla.workerName" -}}
{{ include "ottla.fullname" (first .) }}-{{ last . }}
{{- end -}}

{{- define "ottla.workerLabels" -}}
{{ include "ottla.releaseLabels" (first .) }}
app.kubernetes.io/component: {{ last . }}
{{- end -}}

{{- define "ottla.workerHost" -}}
{{ include "ottla.workerName" . }}.{{ (first .).Release.Namespace }}.svc.{{ (first .).Values.clusterDomain }}
{{- end -}}

{{- define "ottla.workerPort" -}}
{{ eq (last .) "sql" | ternary 8088 8083 }}
{{- end -}}

{{- define "ottla.workerUrl" -}}
{{ (first .).Values.tls.enabled | ternary "https" "http" }}://{{ include "ottla.workerHost" . }}:{{ include "ottla.workerPort" . }}
{{- end -}}

{{- define "ottla.workerSecretName" -}}
{{ (get (first .).Values (last .)).secretKey.existingSecret | default (include "ottla.workerName" .) }}
{{- end -}}

{{/* The Secret with the brokers' key for delegation tokens. Empty if the chart need not supply one. */}}
{{- define "ottla.tokenSecretName" -}}
{{- $config := .Values.extraConfig -}}
{{- $isSet := or (hasKey $config "delegation.token.secret.key") (hasKey $config "delegation.token.secret.key.file") -}}
{{- if and (or .Values.connect.enabled .Values.sql.enabled) .Values.sasl.enabled (not $isSet) -}}
{{ .Values.connect.tokenKey.existingSecret | default (printf "%s-token" (include "ottla.fullname" .)) }}
{{- end -}}
{{- end -}}

{{/* Not empty if the SQL servers use this release's Schema Registry, with their own login. */}}
{{- define "ottla.sqlUsesRegistry" -}}
{{- if and .Values.registry.enabled (not (hasKey .Values.sql.extraConfig "ksql.schema.registry.url")) -}}true{{- end -}}
{{- end -}}

{{/* The worker's properties. Its script in files/ adds the pod's address and the login. */}}
{{- define "ottla.workerProperties" -}}
{{- $worker := . -}}
{{- $kind := last . -}}
{{- $service := include "ottla.workerName" . -}}
{{- with first . -}}
{{- $inNamespace := printf "%s.%s" $service .Release.Namespace -}}
{{- $config := dict
  "bootstrap.servers" (printf "%s:9092" (include "ottla.serviceHost" .))
  "security.protocol" (include "ottla.protocol" .)
  (printf "ottla.%s.secret.key.file" $kind) (printf "/etc/ottla/%s/secret.key" $kind)
  (printf "ottla.%s.rest.allowed.hosts" $kind) (list $service $inNamespace (printf "%s.svc" $inNamespace) (include "ottla.workerHost" $worker))
-}}
{{- $_ := "" -}}
{{- if eq $kind "connect" -}}
  {{- /* A replaced pod has a new address, so a lost worker rarely returns. */ -}}
  {{- $_ = set $config "scheduled.rebalance.max.delay.ms" 10000 -}}
{{- else -}}
  {{- $_ = set $config "ksql.streams.state.dir" "/var/lib/ottla-sql/state" -}}
  {{- if include "ottla.sqlUsesRegistry" . -}}
    {{- $isHttps := eq (get .Values.extraConfig "ottla.registry.tls.enable" | toString) "true" -}}
    {{- if and .Values.tls.enabled (not $isHttps) -}}
      {{- fail "the SQL servers would reach the Schema Registry without TLS; set ottla.registry.tls.enable to true in extraConfig" -}}
    {{- end -}}
    {{- $_ = set $config "ksql.schema.registry.url" (printf "%s://%s:8081" ($isHttps | ternary "https" "http") (include "ottla.serviceHost" .)) -}}
    {{- if .Values.tls.enabled -}}
      {{- $_ = set $config "ksql.schema.registry.ssl.truststore.location" "/etc/ottla/tls/ca.crt" -}}
    {{- end -}}
    {{- if eq .Values.tls.clientAuth "required" -}}
      {{- $_ = set $config "ksql.schema.registry.ssl.keystore.location" "/etc/ottla/tls/tls.crt" -}}
      {{- $_ = set $config "ksql.schema.registry.ssl.key.location" "/etc/ottla/tls/tls.key" -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- if .Values.tls.enabled -}}
  {{- $_ = set $config "ssl.truststore.location" "/etc/ottla/tls/ca.crt" -}}
  {{- $_ = set $config "listeners.https.ssl.truststore.location" "/etc/ottla/tls/ca.crt" -}}
  {{- if eq $kind "connect" -}}
    {{- /* Workers reach each other at pod addresses, which no certificate names. */ -}}
    {{- $_ = set $config "listeners.https.ssl.endpoint.identification.algorithm" "" -}}
  {{- end -}}
  {{- if .Values.tls.keystoreKey -}}
    {{- $_ = set $config "listeners.https.ssl.keystore.location" (printf "/etc/ottla/tls/%s" .Values.tls.keystoreKey) -}}
  {{- else -}}
    {{- $_ = set $config "listeners.https.ssl.keystore.location" "/etc/ottla/tls/tls.crt" -}}
    {{- $_ = set $config "listeners.https.ssl.key.location" "/etc/ottla/tls/tls.key" -}}
  {{- end -}}
  {{- if eq .Values.tls.clientAuth "required" -}}
    {{- $_ = set $config "ssl.keystore.location" "/etc/ottla/tls/tls.crt" -}}
    {{- $_ = set $config "ssl.key.location" "/etc/ottla/tls/tls.key" -}}
    {{- /* Callers need a certificate, but the probes have none. */ -}}
    {{- $_ = set $config "listeners.https.ssl.client.auth" "requested" -}}
    {{- if not .Values.sasl.enabled -}}
      {{- /* Delegation tokens need SASL. */ -}}
      {{- $_ = set $config "ottla.connect.run.as" "worker" -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- if .Values.sasl.enabled -}}
  {{- $_ = set $config "sasl.mechanism" (first .Values.sasl.mechanisms) -}}
{{- end -}}
{{- range $key, $value := (get .Values $kind).extraConfig -}}
  {{- $_ := set $config $key $value -}}
{{- end -}}
{{- range $key, $value := $config -}}
{{ $key }}={{ include "ottla.propertyValue" $value }}
{{ end -}}
{{- end -}}
{{- end -}}

{{- define "ottla.workerFiles" -}}
{{ last . }}.properties: |
  {{- include "ottla.workerProperties" . | trim | nindent 2 }}
{{ last . }}.sh: |
  {{- (first .).Files.Get (printf "files/%s.sh" (last .)) | trim | nindent 2 }}
{{- end -}}
