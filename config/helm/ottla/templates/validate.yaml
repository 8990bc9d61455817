{{- /* Rules that involve several values. values.schema.json checks each value alone. */ -}}
{{- $values := .Values -}}
{{- $voters := int $values.quorum.bootstrapVoters -}}
{{- if lt (int $values.replicas) $voters -}}
  {{- fail (printf "replicas must be at least quorum.bootstrapVoters (%d); for a new one-node cluster, set both to 1" $voters) -}}
{{- end -}}
{{- if lt (int $values.quorum.maxVoters) $voters -}}
  {{- fail "quorum.maxVoters must be at least quorum.bootstrapVoters" -}}
{{- end -}}
{{- with lookup "v1" "ConfigMap" .Release.Namespace (include "ottla.fullname" .) -}}
  {{- $installed := dig "data" "bootstrapVoters" (toString $voters) . -}}
  {{- if ne $installed (toString $voters) -}}
    {{- fail (printf "quorum.bootstrapVoters cannot change after installation; set it to %s, and use replicas and quorum.maxVoters to add voters" $installed) -}}
  {{- end -}}
  {{- $before := dig "data" "claims" "data" . | splitList "," -}}
  {{- $after := include "ottla.claimNames" $ | splitList "," -}}
  {{- if ne (has "metadata" $before) (has "metadata" $after) -}}
    {{- fail "a metadata volume cannot be added or removed after installation; restore storage.metadata.size" -}}
  {{- else if lt (len $after) (len $before) -}}
    {{- fail (printf "storage.volumes cannot shrink, because the volumes hold replicas; set it to %d" (len (without $before "metadata"))) -}}
  {{- else if and (gt (len $after) (len $before)) (lookup "apps/v1" "StatefulSet" $.Release.Namespace .metadata.name) -}}
    {{- fail (printf "Kubernetes cannot add volumes to a StatefulSet; run `kubectl --namespace %s delete statefulset %s --cascade=orphan`, which keeps the pods, and see docs/kubernetes/setup.md" $.Release.Namespace .metadata.name) -}}
  {{- end -}}
{{- end -}}
{{- if and ($values.dedicatedVoters).replicas (hasKey $values.extraConfig "process.roles") -}}
  {{- fail "extraConfig cannot set process.roles together with dedicatedVoters.replicas; remove the key" -}}
{{- end -}}
{{- if regexMatch "^v?0[.][1-4]([^0-9]|$)" $values.image.tag -}}
  {{- fail "this chart needs Ottla 0.5 or later; change image.tag, and see docs/upgrades/migration.md" -}}
{{- end -}}

{{- if and $values.tls.enabled (not $values.tls.existingSecret) -}}
  {{- fail "tls.enabled needs tls.existingSecret, a Secret with tls.crt, tls.key and ca.crt" -}}
{{- end -}}
{{- if and (not $values.tls.enabled) (ne $values.tls.clientAuth "none") -}}
  {{- fail "tls.clientAuth needs tls.enabled=true" -}}
{{- end -}}
{{- if not (regexMatch "^(SCRAM-|PLAIN$)" (first $values.sasl.mechanisms)) -}}
  {{- fail "the first of sasl.mechanisms must be SCRAM or PLAIN, because the chart's probes and hooks log in with a password" -}}
{{- end -}}

{{- $httpKey := "listener.name.ottla_http.ssl.client.auth" -}}
{{- $registryKey := "listener.name.ottla_registry.ssl.client.auth" -}}
{{- $properties := lookup "v1" "ConfigMap" .Release.Namespace (include "ottla.fullname" .) | dig "data" "server.properties" "" -}}
{{- if and (eq (toString $values.sasl.enabled) "auto") $properties (not (contains "INTERNAL:SASL_" $properties)) -}}
  {{- fail "this release has no SASL, which is now the default; set sasl.enabled=true to require logins, which locks out the current clients, or sasl.enabled=false to keep it as it is" -}}
{{- end -}}
{{- $classKey := "authorizer.class.name" -}}
{{- if hasKey $values.extraConfig $classKey -}}
  {{- if not (get $values.extraConfig $classKey | default "" | toString | trim) -}}
    {{- fail (printf "%s is empty in extraConfig; remove it, or set it to none to run without ACLs" $classKey) -}}
  {{- end -}}
{{- else if and (contains "StandardAuthorizer" $properties) (not (and $values.sasl.enabled $values.sasl.authorizer)) -}}
  {{- fail (printf "this release has an authorizer, which these values lack; to turn it off, set %s to none in extraConfig" $classKey) -}}
{{- end -}}
{{- if and $values.sasl.enabled (eq $values.tls.clientAuth "required") -}}
  {{- $wasRequired := contains "listener.name.internal.ssl.client.auth=required" $properties -}}
  {{- if and $wasRequired (not (contains $httpKey $properties)) (not (hasKey $values.extraConfig $httpKey)) -}}
    {{- fail (printf "HTTP logins now need a client certificate too; set %s in extraConfig to requested, or to none to accept a password alone, and with a registry also %s" $httpKey $registryKey) -}}
  {{- end -}}
  {{- range $kind := list "connect" "sql" -}}
    {{- $key := "listeners.https.ssl.client.auth" -}}
    {{- $service := get $values $kind -}}
    {{- $installed := lookup "v1" "ConfigMap" $.Release.Namespace (include "ottla.workerName" (list $ $kind)) | dig "data" (printf "%s.properties" $kind) "" -}}
    {{- if and $service.enabled $wasRequired $installed (not (contains $key $installed)) (not (hasKey $service.extraConfig $key)) -}}
      {{- fail (printf "logins to %s now need a client certificate too; set %s in %s.extraConfig to requested, or to none to accept a password alone" $kind $key $kind) -}}
    {{- end -}}
  {{- end -}}
  {{- $registryHasTls := eq (get $values.extraConfig "ottla.registry.tls.enable" | toString) "true" -}}
  {{- if and $values.registry.enabled (not $registryHasTls) (ne (get $values.extraConfig $registryKey | toString) "none") -}}
    {{- fail (printf "logins to the Schema Registry need a client certificate; in extraConfig, set ottla.registry.tls.enable to true, or %s to none" $registryKey) -}}
  {{- end -}}
  {{- if and $values.metrics.serviceMonitor.enabled (not $values.metrics.anonymous) (ne (get $values.extraConfig $httpKey | toString) "none") -}}
    {{- fail (printf "Prometheus has no client certificate; set metrics.anonymous=true, or %s to none in extraConfig" $httpKey) -}}
  {{- end -}}
{{- end -}}

{{- with $values.external -}}
  {{- if and .enabled (not (or $values.sasl.enabled (eq $values.tls.clientAuth "required") .allowUnauthenticated)) -}}
    {{- fail "external.enabled would expose the cluster without authentication; set sasl.enabled=true, tls.clientAuth=required or external.allowUnauthenticated=true" -}}
  {{- end -}}
  {{- if and .enabled (eq .type "LoadBalancer") (not (contains "{id}" .host)) -}}
    {{- fail "external.host must contain {id}, as in kafka-{id}.example.com, because each broker has its own load balancer" -}}
  {{- end -}}
  {{- if (.bootstrap).enabled -}}
    {{- if not .enabled -}}
      {{- fail "external.bootstrap.enabled needs external.enabled=true" -}}
    {{- end -}}
    {{- if and (eq .type "NodePort") (not .bootstrap.nodePort) (has (int .firstNodePort) (list 1 30000)) -}}
      {{- fail (printf "the bootstrap Service would get port %d, below Kubernetes' default range of node ports; set external.bootstrap.nodePort, or raise external.firstNodePort" (sub .firstNodePort 1)) -}}
    {{- end -}}
    {{- $broker := sub (int .bootstrap.nodePort) .firstNodePort -}}
    {{- if and (eq .type "NodePort") (ge $broker 0) (lt $broker (int $values.replicas)) -}}
      {{- fail (printf "external.bootstrap.nodePort is the port of broker %d; choose one that no broker uses" $broker) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- with $values.metrics -}}
  {{- if and .serviceMonitor.enabled (or $values.tls.enabled $values.sasl.enabled) (not (or .anonymous .serviceMonitor.basicAuthSecret)) -}}
    {{- fail "Prometheus cannot scrape a secured cluster without credentials; set metrics.serviceMonitor.basicAuthSecret or metrics.anonymous=true" -}}
  {{- end -}}
{{- end -}}

{{- range $key, $value := dict "log.dirs" "volumes" "metadata.log.dir" "metadata.size" -}}
  {{- if hasKey $values.extraConfig $key -}}
    {{- fail (printf "extraConfig cannot set %s; use storage.%s" $key $value) -}}
  {{- end -}}
{{- end -}}
{{- range $key := list "node.id" "broker.id" "listeners" "advertised.listeners" "ottla.seeds" "ottla.bootstrap.voters" "ottla.quorum.voters.target" "ottla.cluster.listener" "ottla.cluster.advertised.listener" "ottla.http.listener" -}}
  {{- if hasKey $values.extraConfig $key -}}
    {{- fail (printf "extraConfig cannot set %s, because the chart's Services, probes and hooks depend on it; remove the key" $key) -}}
  {{- end -}}
{{- end -}}

{{- range $key, $value := dict "ottla.remote.access.key" "accessKey" "ottla.remote.encryption.key" "encryptionKey" -}}
  {{- if and (hasKey $values.extraConfig $key) (not (regexMatch "^[$][{][^}]+[}]$" (get $values.extraConfig $key | toString))) -}}
    {{- fail (printf "extraConfig would put %s into a ConfigMap; use objectStore.%s.existingSecret" $key $value) -}}
  {{- end -}}
{{- end -}}
{{- with $values.objectStore -}}
  {{- if .url -}}
    {{- $usesKey := and (eq (.credentials | default "config") "config") (not (hasPrefix "file:" .url)) -}}
    {{- if and $usesKey (not (.accessKey).existingSecret) -}}
      {{- fail "objectStore.url needs objectStore.accessKey.existingSecret, or another source in objectStore.credentials" -}}
    {{- end -}}
    {{- if and (not $usesKey) (.accessKey).existingSecret -}}
      {{- fail "objectStore.accessKey.existingSecret is unused with this objectStore.url and objectStore.credentials; remove it" -}}
    {{- end -}}
    {{- range $key := list "ottla.remote.url" "ottla.remote.credentials" "ottla.remote.access.key.id" -}}
      {{- if hasKey $values.extraConfig $key -}}
        {{- fail (printf "extraConfig cannot set %s together with objectStore.url; use the objectStore values" $key) -}}
      {{- end -}}
    {{- end -}}
  {{- else if or (.accessKey).existingSecret (.encryptionKey).existingSecret .awaitRestore (ne (.credentials | default "config") "config") -}}
    {{- fail "the other objectStore values need objectStore.url; set it, or remove them" -}}
  {{- end -}}
{{- end -}}
{{- /* Failing here keeps an upgrade from restarting a pod that could not start again. */ -}}
{{- $hasStore := or ($values.objectStore).url (get $values.extraConfig "ottla.remote.url") -}}
{{- $hasStoreKey := or (($values.objectStore).encryptionKey).existingSecret (get $values.extraConfig "ottla.remote.encryption.key") (get $values.extraConfig "ottla.remote.encryption.key.file") -}}
{{- range $values.extraEnv -}}
  {{- $hasStore = or $hasStore (eq (toString .name) "OTTLA_REMOTE_URL") -}}
  {{- $hasStoreKey = or $hasStoreKey (hasPrefix "OTTLA_REMOTE_ENCRYPTION_KEY" (toString .name)) -}}
{{- end -}}
{{- if and $hasStore (not $hasStoreKey) -}}
  {{- fail "an object store needs an encryption key. Generate it with `openssl rand -base64 32`, store it in a Secret as encryption.key, and set objectStore.encryptionKey.existingSecret beside objectStore.url. Keep a copy outside Kubernetes: a restore needs it" -}}
{{- end -}}

{{- with $values.connect -}}
  {{- range $key := list "listeners" "rest.advertised.host.name" "rest.advertised.port" -}}
    {{- if hasKey $values.connect.extraConfig $key -}}
      {{- fail (printf "connect.extraConfig cannot set %s, because the chart's Service and probes depend on it; remove the key" $key) -}}
    {{- end -}}
  {{- end -}}
  {{- $runsAsOwner := ne (get .extraConfig "ottla.connect.run.as" | toString) "worker" -}}
  {{- if and .enabled $values.sasl.enabled $runsAsOwner (not (contains "SCRAM-" (join "," $values.sasl.mechanisms))) -}}
    {{- fail "connectors log in with delegation tokens, which need SCRAM; add it to sasl.mechanisms, or set ottla.connect.run.as to worker in connect.extraConfig" -}}
  {{- end -}}
{{- end -}}

{{- with $values.sql -}}
  {{- if hasKey .extraConfig "listeners" -}}
    {{- fail "sql.extraConfig cannot set listeners, because the chart's Service and probes depend on it; remove the key" -}}
  {{- end -}}
  {{- $hasScram := and $values.sasl.enabled (contains "SCRAM-" (join "," $values.sasl.mechanisms)) -}}
  {{- if and .enabled (or $values.sasl.enabled (eq $values.tls.clientAuth "required")) (not $hasScram) -}}
    {{- fail "on a secured cluster, queries log in with delegation tokens, which need SCRAM; set sasl.enabled, and add it to sasl.mechanisms" -}}
  {{- end -}}
{{- end -}}
