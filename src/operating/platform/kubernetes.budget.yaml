---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {budget}
  labels:
    app.kubernetes.io/part-of: "{name}"
spec:
  maxUnavailable: 1
  selector:
    matchExpressions:
      - key: app.kubernetes.io/name
        operator: In
        values: [{family}]
