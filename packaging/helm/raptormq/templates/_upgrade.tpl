{{/*
Compares the values with the installed release. Helm replaces every value that an upgrade omits with its default, so an
incomplete file would otherwise remove or rename parts of the cluster. Takes the chart's context.
*/}}
{{- define "raptormq.validateUpgrade" -}}
{{- if .Release.IsUpgrade -}}
{{- $selector := include "raptormq.selector" (dict "root" . "role" "broker") | fromYaml -}}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items -}}
{{- $labels := .spec.selector.matchLabels | default dict -}}
{{- if deepEqual (omit $labels "raptormq/broker-name") $selector -}}
{{- $installed := dict "root" $ "group" (get $labels "raptormq/broker-name") "statefulSet" . -}}
{{- include "raptormq.validateNamesKept" $installed -}}
{{- include "raptormq.validateGroupKept" $installed -}}
{{- include "raptormq.validateImageKept" $installed -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The next three take a dict with `root`, and the `group` and `statefulSet` of an installed broker group. */}}
{{- define "raptormq.validateNamesKept" -}}
{{- $name := .statefulSet.metadata.name -}}
{{- if ne $name (include "raptormq.name" .) -}}
{{- fail (printf "fullnameOverride cannot be changed, because all pods would be replaced by ones with empty volumes; set it to %s" (trimSuffix (print "-" .group) $name)) -}}
{{- end -}}
{{- $settings := lookup "v1" "ConfigMap" .root.Release.Namespace $name | dig "data" "broker.properties" "" -}}
{{- $cluster := regexFind "(?m)^brokerClusterName=.*" $settings | trimPrefix "brokerClusterName=" -}}
{{- if and $cluster (ne $cluster .root.Values.clusterName) -}}
{{- fail (printf "clusterName cannot be changed, because the brokers and controllers have stored it; set it to %s" $cluster) -}}
{{- end -}}
{{- end -}}

{{- define "raptormq.validateGroupKept" -}}
{{- $known := .root.Values.broker.retiredGroups | default list -}}
{{- range .root.Values.broker.groups -}}
{{- $known = append $known .name -}}
{{- end -}}
{{- if not (has .group $known) -}}
{{- fail (printf "broker.groups lacks the installed group %s, so this upgrade would stop all its pods; pass all your values (see `helm get values`), or retire the group and name it in broker.retiredGroups" .group) -}}
{{- end -}}
{{- end -}}

{{- define "raptormq.validateImageKept" -}}
{{- $installed := (first .statefulSet.spec.template.spec.containers).image -}}
{{- $image := .root.Values.image -}}
{{- $installedVersion := get .statefulSet.metadata.labels "app.kubernetes.io/version" -}}
{{- $losesTag := not (has (splitList ":" $installed | last) (list $installedVersion .root.Chart.AppVersion)) -}}
{{- $default := .root.Chart.Annotations.defaultImage -}}
{{- $losesRepository := and (eq $image.repository $default) (not (hasPrefix (print $default ":") $installed)) -}}
{{- if and (not $image.tag) (or $losesTag $losesRepository) -}}
{{- fail (printf "this upgrade would replace %s with %s:%s, because the values lack image.tag; set it and image.repository" $installed $image.repository .root.Chart.AppVersion) -}}
{{- end -}}
{{- end -}}
