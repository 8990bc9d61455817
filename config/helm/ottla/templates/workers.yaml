{{- /* The Connect workers and the SQL servers. */ -}}
{{- range $kind := list "connect" "sql" }}
{{- $values := get $.Values $kind }}
{{- $worker := list $ $kind }}
{{- if $values.enabled }}
{{- with $ }}
{{- $name := include "ottla.workerName" $worker }}
{{- $port := include "ottla.workerPort" $worker }}
{{- $scheme := .Values.tls.enabled | ternary "https" "http" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "ottla.labels" . | nindent 4 }}
data:
  {{- include "ottla.workerFiles" $worker | nindent 2 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "ottla.labels" . | nindent 4 }}
    app.kubernetes.io/component: {{ $kind }}
spec:
  selector:
    {{- include "ottla.workerLabels" $worker | nindent 4 }}
  ports:
    - {name: rest, port: {{ $port }}, targetPort: rest}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "ottla.labels" . | nindent 4 }}
spec:
  replicas: {{ int $values.replicas }}
  selector:
    matchLabels:
      {{- include "ottla.workerLabels" $worker | nindent 6 }}
  template:
    metadata:
      labels: {{ merge (include "ottla.workerLabels" $worker | fromYaml) $values.podLabels | toJson }}
      annotations: {{ merge (dict "checksum/config" (include "ottla.workerFiles" $worker | sha256sum)) $values.podAnnotations | toJson }}
    spec:
      {{- include "ottla.podSettings" . | nindent 6 }}
      {{- with $values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      terminationGracePeriodSeconds: 60
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "ottla.workerLabels" $worker | nindent 14 }}
      containers:
        - name: {{ $kind }}
          {{- include "ottla.containerSettings" . | nindent 10 }}
          command: [/bin/sh, /etc/ottla/config/{{ $kind }}.sh]
          resources: {{ toJson $values.resources }}
          env:
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - {name: SCHEME, value: {{ $scheme }}}
            {{- if and .Values.sasl.enabled (not $values.login.existingSecret) }}
            - {name: SASL_USER, value: {{ quote .Values.sasl.superuser.name }}}
            {{- end }}
            {{- if and (eq $kind "sql") (include "ottla.sqlUsesRegistry" .) }}
            - {name: REGISTRY_LOGIN, value: "true"}
            {{- end }}
            {{- range $values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: rest, containerPort: {{ $port }}}
          readinessProbe:
            httpGet: {path: {{ eq $kind "sql" | ternary "/healthcheck" "/health" }}, port: rest, scheme: {{ upper $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 5
          # That route also fails while the brokers are down, which a restart would not repair.
          livenessProbe:
            tcpSocket: {port: rest}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          volumeMounts:
            - {name: config, mountPath: /etc/ottla/config, readOnly: true}
            - {name: secret-key, mountPath: /etc/ottla/{{ $kind }}, readOnly: true}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/ottla/tls, readOnly: true}
            {{- end }}
            {{- if .Values.sasl.enabled }}
            - {name: login, mountPath: /etc/ottla/login, readOnly: true}
            {{- end }}
            {{- if eq $kind "sql" }}
            - {name: state, mountPath: /var/lib/ottla-sql}
            {{- end }}
            {{- range $values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
        - name: secret-key
          secret: {secretName: {{ include "ottla.workerSecretName" $worker | quote }}}
        {{- if .Values.tls.enabled }}
        - name: tls
          secret: {secretName: {{ quote .Values.tls.existingSecret }}}
        {{- end }}
        {{- if .Values.sasl.enabled }}
        - name: login
          secret: {secretName: {{ $values.login.existingSecret | default (include "ottla.superuserSecretName" .) | quote }}}
        {{- end }}
        {{- if eq $kind "sql" }}
        - name: state
          emptyDir: {sizeLimit: {{ quote $values.stateSize }}}
        {{- end }}
        {{- range $values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
{{- end }}
{{- end }}
