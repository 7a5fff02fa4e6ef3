{{/* The checks that values.schema.json cannot express, or cannot explain. See _component.tpl for the argument. */}}
{{- define "raptormq.validateComponent" -}}
{{- $name := include "raptormq.name" . -}}
{{- /* Kubernetes appends 11 characters for the label controller-revision-hash, which may have 63. */ -}}
{{- if gt (len $name) 52 -}}
{{- fail (printf "the name %s is longer than 52 characters; set a shorter fullnameOverride" $name) -}}
{{- end -}}
{{- $perPod := list "brokerIP1" "brokerIP2" "brokerId" "brokerRole" "controllerDLegerSelfId" "metricsPromExporterHost" "namesrvAddr" -}}
{{- range $key, $_ := .values.config -}}
{{- if regexMatch "(?i)(password|secret|secretkey|credentials|AuthenticationUser|ExporterHeader|socksProxyConfig)$" $key -}}
{{- fail (printf "%s.config.%s would be stored in a ConfigMap; put it into a Secret and name that in %s.configSecret" $.path $key $.path) -}}
{{- end -}}
{{- if or (hasKey $.fixed $key) (has $key $perPod) -}}
{{- fail (printf "%s.config.%s is set by the chart; remove it" $.path $key) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
With podManagementPolicy Parallel, Kubernetes deletes pods from the highest ordinal down, and does not look at the lower ones.
So a ready pod above one that is not ready would be deleted, although it may be the only one that serves.
Takes (list COMPONENT POD_CHECKSUM).
*/}}
{{- define "raptormq.validateRollout" -}}
{{- $component := first . -}}
{{- $root := $component.root -}}
{{- $name := include "raptormq.name" $component -}}
{{- $installed := lookup "apps/v1" "StatefulSet" $root.Release.Namespace $name -}}
{{- $replicas := dig "spec" "replicas" 0 $installed | int -}}
{{- $isChanged := ne (dig "metadata" "annotations" "checksum/pod" "" $installed) (last .) -}}
{{- $isShrunk := lt ($component.values.replicas | default 1 | int) $replicas -}}
{{- if and (or $isChanged $isShrunk) (not $root.Values.allowUnreadyPods) -}}
{{- $unready := "" -}}
{{- range $ordinal := until $replicas -}}
{{- $podName := printf "%s-%d" $name $ordinal -}}
{{- $pod := lookup "v1" "Pod" $root.Release.Namespace $podName -}}
{{- $isReady := false -}}
{{- range dig "status" "conditions" list $pod -}}
{{- $isReady = or $isReady (and (eq .type "Ready") (eq .status "True")) -}}
{{- end -}}
{{- if or (not $isReady) (dig "metadata" "deletionTimestamp" "" $pod) -}}
{{- $unready = $podName -}}
{{- else if $unready -}}
{{- fail (printf "this upgrade would stop the pod %s while %s is not ready; wait for that pod or repair it, or accept an interruption with --set allowUnreadyPods=true" $podName $unready) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* A prefix has one writer, so all groups but one would reject sends. Takes the list of the groups' components. */}}
{{- define "raptormq.validateBuckets" -}}
{{- $owners := dict -}}
{{- range . -}}
{{- $config := .values.config -}}
{{- $url := get $config "tieredStoreUrl" | toString | trimSuffix "/" -}}
{{- /* One URL can name different places: on each group's own volume, or at another server, which a Secret or a variable may name. */ -}}
{{- if and $url (not (hasPrefix "file:" $url)) (ne (toString $config.tieredStorageLevel) "DISABLE") -}}
{{- $location := list $url $config.tieredStoreEndpoint .values.configSecret .values.pod.extraEnv | toJson -}}
{{- if hasKey $owners $location -}}
{{- fail (printf "broker.groups: %s and %s have the same tieredStoreUrl; give each group its own prefix in its config" (get $owners $location) .group) -}}
{{- end -}}
{{- $_ := set $owners $location .group -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Takes the list of the groups' components. */}}
{{- define "raptormq.validateMaintenance" -}}
{{- $pods := list -}}
{{- range $component := . -}}
{{- range until (int .values.replicas) -}}
{{- $pods = append $pods (printf "%s-%d" (include "raptormq.name" $component) .) -}}
{{- end -}}
{{- end -}}
{{- range (first .).root.Values.broker.maintenancePods -}}
{{- if not (has . $pods) -}}
{{- fail (printf "broker.maintenancePods: %s is not a broker's pod; expected one of %s" . (join ", " $pods)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
