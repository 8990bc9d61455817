{{/* The StatefulSet of a pool. */}}
{{- define "ottla.statefulSet" -}}
{{- $name := include "ottla.poolName" . -}}
{{- $scheme := .Values.tls.enabled | ternary "HTTPS" "HTTP" -}}
{{- $rackLookup := and (include "ottla.rackMode" .) .Values.rack.lookupImage -}}
{{- $awaitRestore := (.Values.objectStore).awaitRestore -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "ottla.labels" . | nindent 4 }}
spec:
  {{- if .IsVoter }}
  replicas: {{ int .Values.dedicatedVoters.replicas }}
  serviceName: {{ $name }}
  {{- else }}
  replicas: {{ int .Values.replicas }}
  serviceName: {{ $name }}-headless
  {{- end }}
  # No pod starts without a quorum. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      {{- include "ottla.poolLabels" . | nindent 6 }}
  template:
    metadata:
      labels: {{ merge (include "ottla.poolLabels" . | fromYaml) .Values.podLabels | toJson }}
      annotations: {{ merge (dict "checksum/config" (include "ottla.files" . | sha256sum)) .Values.podAnnotations | toJson }}
    spec:
      {{- include "ottla.podSettings" . | nindent 6 }}
      serviceAccountName: {{ include "ottla.fullname" . }}
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      {{- if .Values.affinity }}
      affinity: {{ toJson .Values.affinity }}
      {{- else }}
      {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "ottla.poolLabels" . | fromYaml)) }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "hard" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{ toJson $term }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{ toJson $term }}
          {{- end }}
      {{- end }}
      {{- if .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{ toJson .Values.topologySpreadConstraints }}
      {{- else }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: {{ quote .Values.rack.label }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "ottla.poolLabels" . | nindent 14 }}
      {{- end }}
      {{- if or $rackLookup $awaitRestore }}
      initContainers:
      {{- end }}
      {{- if $rackLookup }}
        - name: rack
          image: {{ quote .Values.rack.lookupImage }}
          securityContext: {{ toJson .Values.securityContext }}
          resources: {{ toJson .Values.scaling.resources }}
          command:
            - /bin/sh
            - -c
            - kubectl get node "$NODE_NAME" --output "jsonpath=$LABEL_PATH" >/etc/ottla/rack/zone
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: LABEL_PATH
              value: {{ printf "{.metadata.labels.%s}" (replace "." "\\." .Values.rack.label) | quote }}
          volumeMounts:
            - {name: rack, mountPath: /etc/ottla/rack}
            - {name: api-access, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
      {{- end }}
      {{- if $awaitRestore }}
        # An init container has no probes, so it can wait for as long as the restore takes.
        - name: restore
          {{- include "ottla.containerSettings" . | nindent 10 }}
          command: [/bin/sh, /etc/ottla/config/restore.sh, await]
          resources: {{ toJson .Values.resources }}
          env:
            {{- include "ottla.brokerEnv" . | nindent 12 }}
          volumeMounts:
            {{- include "ottla.brokerMounts" . | nindent 12 }}
      {{- end }}
      containers:
        - name: ottla
          {{- include "ottla.containerSettings" . | nindent 10 }}
          command: [/bin/sh, /etc/ottla/config/start.sh]
          resources: {{ toJson .Values.resources }}
          env:
            {{- include "ottla.brokerEnv" . | nindent 12 }}
          ports:
            {{- if not .IsVoter }}
            - {name: kafka, containerPort: 9092}
            {{- end }}
            - {name: cluster, containerPort: 9192, protocol: UDP}
            - {name: http, containerPort: 9644}
            {{- if .Values.external.enabled }}
            - {name: external, containerPort: 9094}
            {{- end }}
            {{- if .Values.registry.enabled }}
            - {name: registry, containerPort: 8081}
            {{- end }}
          startupProbe:
            exec:
              command: [/bin/sh, /etc/ottla/config/caught-up.sh]
            periodSeconds: 5
            timeoutSeconds: 30
            # The script bounds its own wait, and a restart would not shorten it.
            failureThreshold: 1000000
          readinessProbe:
            httpGet: {path: {{ (.Values.readiness).route | default "/servingz" }}, port: http, scheme: {{ $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /healthz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          volumeMounts:
            {{- include "ottla.brokerMounts" . | nindent 12 }}
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
        - name: cluster-secret
          secret: {secretName: {{ include "ottla.clusterSecretName" . | quote }}}
        {{- include "ottla.clientVolumes" (list . false) | nindent 8 }}
        {{- with include "ottla.tokenSecretName" . }}
        - name: token-key
          secret: {secretName: {{ quote . }}}
        {{- end }}
        {{- with ((.Values.objectStore).accessKey).existingSecret }}
        - name: store-access
          secret: {secretName: {{ quote . }}}
        {{- end }}
        {{- with ((.Values.objectStore).encryptionKey).existingSecret }}
        - name: store-encryption
          secret: {secretName: {{ quote . }}}
        {{- end }}
        {{- if $rackLookup }}
        - name: rack
          emptyDir: {}
        # Mounted only in the init container, so the broker has no access to the Kubernetes API.
        - name: api-access
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt}
        {{- else if include "ottla.rackMode" . }}
        - name: rack
          downwardAPI:
            items:
              - path: zone
                fieldRef: {fieldPath: {{ printf "metadata.labels['%s']" .Values.rack.label | quote }}}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    {{- range include "ottla.claims" . | fromYamlArray }}
    - metadata:
        name: {{ .name }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .class }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .size }}
    {{- end }}
{{- end -}}
