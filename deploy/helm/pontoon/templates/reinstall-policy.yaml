{{- if or .Values.admissionPolicy.enabled (include "pontoon.policyRemains" .) }}
{{ include "pontoon.keptPolicy" (dict "root" . "name" "reinstall") }}
# Rejects a new StatefulSet if a volume would have no pod, as checks.yaml does where Helm can see the volumes. The
# policy of the previous installation decides, so it does not depend on the values.
spec:
  paramKind: {apiVersion: v1, kind: PersistentVolumeClaim}
  matchConstraints:
    objectSelector:
      matchLabels: {{ include "pontoon.selector" . }}
    resourceRules:
    - {apiGroups: [apps], apiVersions: [v1], resources: [statefulsets], operations: [CREATE]}
  matchConditions:
  - name: unchecked
    expression: object.metadata.?annotations[?'pontoon-sets'].hasValue()
  - name: volume
    expression: params.metadata.name.matches('^data-.+-[0-9]+$') && params.status.phase == 'Bound' && !has(params.metadata.deletionTimestamp)
  variables:
  - name: set
    expression: params.metadata.name.substring(size('data-'), params.metadata.name.lastIndexOf('-'))
  - name: ordinal
    expression: int(params.metadata.name.substring(params.metadata.name.lastIndexOf('-') + 1))
  validations:
  - expression: >-
      variables.set == object.metadata.name ? variables.ordinal < object.spec.replicas :
      variables.set in object.metadata.annotations['pontoon-sets'].split(',')
    reason: Forbidden
    messageExpression: >-
      'the claim ' + params.metadata.name + ' would have no pod, but may hold replicas: use the previous replicaCount and pools ' +
      'and scale in afterwards, or delete the claims whose nodes were decommissioned'
{{- end }}
