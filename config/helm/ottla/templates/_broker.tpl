{{/* The variables and mounts of a node's container, and of the init container that restores. */}}
{{- define "ottla.brokerEnv" -}}
- name: POD_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
{{- if .IsVoter }}
- {name: IS_VOTER, value: "true"}
- {name: POD_DOMAIN, value: {{ include "ottla.voterDomain" . | quote }}}
{{- else }}
- {name: POD_DOMAIN, value: {{ include "ottla.podDomain" . | quote }}}
{{- end }}
- {name: BOOTSTRAP_VOTERS, value: {{ int .Values.quorum.bootstrapVoters | quote }}}
- {name: CATCH_UP_SECONDS, value: {{ int .Values.startup.catchUpSeconds | quote }}}
{{- include "ottla.clientEnv" . | nindent 0 }}
{{- /* Not in the ConfigMap, which also reaches pods that have other volumes. */}}
{{- $logDirs := list }}
{{- range include "ottla.claims" . | fromYamlArray }}
{{- if eq .name "metadata" }}
- {name: OTTLA_METADATA_LOG_DIR, value: {{ .path }}/data}
{{- else }}
{{- $logDirs = append $logDirs (printf "%s/data" .path) }}
{{- end }}
{{- end }}
{{- if gt (len $logDirs) 1 }}
- {name: OTTLA_LOG_DIRS, value: {{ join "," $logDirs | quote }}}
{{- end }}
{{- if .Values.connect.enabled }}
- {name: CONNECT_URL, value: {{ include "ottla.workerUrl" (list . "connect") | quote }}}
{{- end }}
{{- if .Values.sql.enabled }}
- {name: SQL_URL, value: {{ include "ottla.workerUrl" (list . "sql") | quote }}}
{{- end }}
{{- with include "ottla.rackMode" . }}
- {name: RACK_LABEL, value: {{ quote $.Values.rack.label }}}
- {name: RACK_MODE, value: {{ . }}}
{{- end }}
{{- with .Values.external }}
{{- if .enabled }}
{{- $nodePort := eq .type "NodePort" }}
- {name: EXTERNAL_PORT, value: {{ $nodePort | ternary .firstNodePort .port | int | quote }}}
- {name: EXTERNAL_PORT_STEP, value: {{ $nodePort | ternary 1 0 | quote }}}
- name: EXTERNAL_HOST
  {{- if .host }}
  value: {{ quote .host }}
  {{- else }}
  valueFrom: {fieldRef: {fieldPath: status.hostIP}}
  {{- end }}
{{- end }}
{{- end }}
{{- with .Values.objectStore }}
{{- if and (.accessKey).existingSecret (hasPrefix "s3:" (.url | default "")) }}
- {name: OTTLA_REMOTE_ACCESS_KEY_ID_FILE, value: /etc/ottla/store-access/access.key.id}
{{- end }}
{{- end }}
{{- range .Values.extraEnv }}
- {{ toJson . }}
{{- end }}
{{- end -}}

{{- define "ottla.brokerMounts" -}}
{{- range include "ottla.claims" . | fromYamlArray -}}
- {name: {{ .name }}, mountPath: {{ .path }}}
{{ end -}}
- {name: config, mountPath: /etc/ottla/config, readOnly: true}
- {name: cluster-secret, mountPath: /etc/ottla/cluster, readOnly: true}
{{- include "ottla.clientMounts" . | nindent 0 }}
{{- if include "ottla.rackMode" . }}
- {name: rack, mountPath: /etc/ottla/rack, readOnly: true}
{{- end }}
{{- if include "ottla.tokenSecretName" . }}
- {name: token-key, mountPath: /etc/ottla/token, readOnly: true}
{{- end }}
{{- if ((.Values.objectStore).accessKey).existingSecret }}
- {name: store-access, mountPath: /etc/ottla/store-access, readOnly: true}
{{- end }}
{{- if ((.Values.objectStore).encryptionKey).existingSecret }}
- {name: store-encryption, mountPath: /etc/ottla/store-encryption, readOnly: true}
{{- end }}
{{- range .Values.extraVolumeMounts }}
- {{ toJson . }}
{{- end }}
{{- end -}}

{{/* "required", "optional", or empty if the chart sets no rack. `auto` yields to a rack in other values. */}}
{{- define "ottla.rackMode" -}}
{{- if eq (toString .Values.rack.enabled) "auto" -}}
  {{- $isSet := hasKey .Values.extraConfig "broker.rack" -}}
  {{- range concat .Values.extraEnv .Values.extraVolumes -}}
    {{- $isSet = or $isSet (regexMatch "^((OTTLA|KAFKA|KAFKA_CFG)_BROKER_RACK|rack)$" (toString .name)) -}}
  {{- end -}}
  {{- $isSet | ternary "" "optional" -}}
{{- else if .Values.rack.enabled -}}
  required
{{- end -}}
{{- end -}}

{{/* A pod's persistent volumes, as a list. The node uses the directory `data` on each. */}}
{{- define "ottla.claims" -}}
{{- $storage := .Values.storage -}}
{{- range $index := until (int ($storage.volumes | default 1)) }}
{{- $suffix := eq $index 0 | ternary "" (printf "-%d" $index) }}
- {name: data{{ $suffix }}, path: /var/lib/ottla{{ $suffix }}, size: {{ quote $storage.size }}, class: {{ quote $storage.storageClassName }}}
{{- end }}
{{- with ($storage.metadata).size }}
- {name: metadata, path: /var/lib/ottla-metadata, size: {{ quote . }}, class: {{ $storage.metadata.storageClassName | default $storage.storageClassName | quote }}}
{{- end }}
{{- end -}}

{{- define "ottla.claimNames" -}}
{{- range $index, $claim := include "ottla.claims" . | fromYamlArray }}{{ if $index }},{{ end }}{{ $claim.name }}{{ end -}}
{{- end -}}
