# The ConfigMap pontoon-settings, if you create one, overrides these variables.
apiVersion: v1
kind: ConfigMap
metadata:
  name: pontoon-defaults
data:
  # The number of pods. A bootstrap waits for all of them, because one that has not started may have the data.
  PONTOON_BOOTSTRAP_EXPECT: "3"
