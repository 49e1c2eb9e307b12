name: Feature request
description: Something that Pontoon should do
labels: [enhancement]
body:
  - type: textarea
    id: problem
    attributes:
      label: What are you trying to do?
      description: Include the workload and the size of the cluster if they matter.
    validations: {required: true}
  - type: textarea
    id: proposal
    attributes:
      label: What would help, and what do you do today?
