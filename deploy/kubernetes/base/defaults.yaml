# The ConfigMap pontoon-settings, if you create one, overrides these variables.
apiVersion: v1
kind: ConfigMap
metadata:
  name: pontoon-defaults
data:
  # A bootstrap waits for this many pods, and for the published members, because one that has not started may have the data.
  PONTOON_BOOTSTRAP_EXPECT: "3"
