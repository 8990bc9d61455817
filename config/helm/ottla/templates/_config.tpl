{{/* server.properties. files/common.sh adds the settings that differ between pods. */}}
{{- define "ottla.properties" -}}
{{- $protocol := include "ottla.protocol" . -}}
{{- $config := dict
  "log.dirs" "/var/lib/ottla/data"
  "listeners" (.Values.external.enabled | ternary "INTERNAL://:9092,EXTERNAL://:9094" "INTERNAL://:9092")
  "listener.security.protocol.map" (printf "INTERNAL:%s,EXTERNAL:%s" $protocol $protocol)
  "ottla.cluster.listener" ":9192"
  "ottla.cluster.secret.file" "/etc/ottla/cluster/cluster.secret"
  "ottla.http.listener" ":9644"
  "ottla.seeds" (include "ottla.seeds" (list . 9192))
  "ottla.bootstrap.voters" (until (int .Values.quorum.bootstrapVoters))
  "ottla.quorum.voters.target" .Values.quorum.maxVoters
-}}
{{- with (.Values.dedicatedVoters).replicas -}}
  {{- $_ := set $config "process.roles" "broker" -}}
  {{- $_ = set $config "ottla.quorum.voters.target" . -}}
  {{- /* As seeds, the voters keep wiped brokers from bootstrapping a second cluster. */ -}}
  {{- $seeds := list (get $config "ottla.seeds") -}}
  {{- range until 3 -}}
    {{- $seeds = append $seeds (printf "%s-voter-%d.%s:9192" (include "ottla.fullname" $) . (include "ottla.voterDomain" $)) -}}
  {{- end -}}
  {{- $_ = set $config "ottla.seeds" $seeds -}}
{{- end -}}
{{- if and (include "ottla.rackMode" .) (dig "followerFetching" true .Values.rack) -}}
  {{- $_ := set $config "replica.selector.class" "org.apache.kafka.common.replica.RackAwareReplicaSelector" -}}
{{- end -}}
{{- if .Values.tls.enabled -}}
  {{- $_ := set $config "ottla.http.tls.enable" true -}}
  {{- if .Values.tls.keystoreKey -}}
    {{- $_ = set $config "ssl.keystore.location" (printf "/etc/ottla/tls/%s" .Values.tls.keystoreKey) -}}
  {{- else -}}
    {{- $_ = set $config "ssl.keystore.key.file" "/etc/ottla/tls/tls.key" -}}
    {{- $_ = set $config "ssl.keystore.certificate.chain.file" "/etc/ottla/tls/tls.crt" -}}
  {{- end -}}
  {{- if ne .Values.tls.clientAuth "none" -}}
    {{- $_ = set $config "ssl.truststore.location" "/etc/ottla/tls/ca.crt" -}}
    {{- $_ = set $config "listener.name.internal.ssl.client.auth" .Values.tls.clientAuth -}}
    {{- if and .Values.sasl.enabled (eq .Values.tls.clientAuth "required") -}}
      {{- /* HTTP logins then need a certificate too, but the probes have none. */ -}}
      {{- $_ = set $config "listener.name.ottla_http.ssl.client.auth" "requested" -}}
      {{- if .Values.registry.enabled -}}
        {{- $_ = set $config "listener.name.ottla_registry.ssl.client.auth" "requested" -}}
      {{- end -}}
    {{- end -}}
    {{- if .Values.external.enabled -}}
      {{- $_ = set $config "listener.name.external.ssl.client.auth" .Values.tls.clientAuth -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- if .Values.sasl.enabled -}}
  {{- $_ := set $config "sasl.enabled.mechanisms" .Values.sasl.mechanisms -}}
  {{- $_ = set $config "ottla.bootstrap.superuser.name" .Values.sasl.superuser.name -}}
  {{- $_ = set $config "ottla.bootstrap.superuser.password.file" "/etc/ottla/superuser/password" -}}
  {{- if .Values.sasl.authorizer -}}
    {{- $_ = set $config "authorizer.class.name" "org.apache.kafka.metadata.authorizer.StandardAuthorizer" -}}
  {{- end -}}
{{- end -}}
{{- if .Values.metrics.anonymous -}}
  {{- $_ := set $config "ottla.http.metrics.anonymous" true -}}
{{- end -}}
{{- if .Values.registry.enabled -}}
  {{- $_ := set $config "ottla.registry.enabled" true -}}
  {{- $_ = set $config "ottla.registry.listener" "0.0.0.0:8081" -}}
{{- end -}}
{{- range $kind := list "connect" "sql" -}}
  {{- if (get $.Values $kind).enabled -}}
    {{- $_ := set $config (printf "ottla.console.%s.urls" $kind) (include "ottla.workerUrl" (list $ $kind)) -}}
    {{- if $.Values.tls.enabled -}}
      {{- $_ = set $config (printf "ottla.console.%s.ca.file" $kind) "/etc/ottla/tls/ca.crt" -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- if include "ottla.tokenSecretName" . -}}
  {{- $_ := set $config "delegation.token.secret.key.file" "/etc/ottla/token/token.key" -}}
{{- end -}}
{{- with .Values.objectStore -}}
  {{- if .url -}}
    {{- $_ := set $config "ottla.remote.url" .url -}}
    {{- $_ = set $config "ottla.remote.credentials" (.credentials | default "config") -}}
  {{- end -}}
  {{- if (.accessKey).existingSecret -}}
    {{- $_ := set $config "ottla.remote.access.key.file" "/etc/ottla/store-access/access.key" -}}
  {{- end -}}
  {{- if (.encryptionKey).existingSecret -}}
    {{- $_ := set $config "ottla.remote.encryption.key.file" "/etc/ottla/store-encryption/encryption.key" -}}
  {{- end -}}
{{- end -}}
{{- range $key, $value := .Values.extraConfig -}}
  {{- $_ := set $config $key $value -}}
{{- end -}}
{{- if .IsVoter -}}
  {{- $_ := set $config "process.roles" "controller" -}}
  {{- $_ = set $config "listeners" "CONTROLLER://:9192" -}}
  {{- $_ = set $config "controller.listener.names" "CONTROLLER" -}}
  {{- /* With TLS or SASL, this makes the operator API require credentials from the start. */ -}}
  {{- $_ = set $config "listener.security.protocol.map" (printf "CONTROLLER:%s" $protocol) -}}
  {{- range $key := keys $config -}}
    {{- if regexMatch "^(listener[.]name[.](internal|external|ottla_registry)|ottla[.]registry)[.]" (lower $key) -}}
      {{- $_ = unset $config $key -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- range $key, $value := $config -}}
{{ $key }}={{ include "ottla.propertyValue" $value }}
{{ end -}}
{{- end -}}

{{/* toJson keeps a large number out of scientific notation. */}}
{{- define "ottla.propertyValue" -}}
{{- if kindIs "slice" . -}}
  {{- range $index, $item := . }}{{ if $index }},{{ end }}{{ include "ottla.propertyValue" $item }}{{ end -}}
{{- else if kindIs "string" . -}}
  {{- . | replace "\\" "\\\\" | replace "\n" "\\n" | replace "\r" "\\r" -}}
{{- else -}}
  {{- toJson . -}}
{{- end -}}
{{- end -}}

{{/* The files of the ConfigMap whose change restarts the pods. */}}
{{- define "ottla.files" -}}
server.properties: |
  {{- include "ottla.properties" . | trim | nindent 2 }}
{{- range $name := list "start.sh" "caught-up.sh" "restore.sh" }}
{{ $name }}: |
  {{- include "ottla.script" (list $ $name) | trim | nindent 2 }}
{{- end }}
{{- end -}}
