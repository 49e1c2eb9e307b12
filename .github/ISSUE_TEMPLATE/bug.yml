name: Bug report
description: Wrong results, a crash, poor performance, or a difference from etcd
labels: [bug]
body:
  - type: markdown
    attributes:
      value: Issues are public. For a vulnerability, follow SECURITY.md instead.
  - type: textarea
    id: problem
    attributes:
      label: What happened, and what did you expect?
      description: If etcd behaves differently, say how.
    validations: {required: true}
  - type: textarea
    id: steps
    attributes:
      label: Steps to reproduce
      description: "`pontoon dev --nodes 3` starts a local cluster."
    validations: {required: true}
  - type: textarea
    id: version
    attributes:
      label: Version and cluster
      description: The output of `pontoon version` and `pontoon cluster status`, and your client and its version.
      render: text
    validations: {required: true}
  - type: textarea
    id: logs
    attributes:
      label: Logs
      description: "`pontoon debug bundle` collects logs, metrics and cluster state. Review it before you attach it."
