# The values that all steps of TestSeededLifecycle share.
onePodPerMachine: false # an evicted pod always finds a machine
config:
  snapshot-rate: 1MiB
  # Several clusters run on one machine.
  memory-limit: 1GiB
  heartbeat-interval: 500
  election-timeout: 2500
extraEnv:
- {name: GOMAXPROCS, value: "1"}
