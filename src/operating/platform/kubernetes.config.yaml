# Install or update with: sh update.sh
apiVersion: v1
kind: ConfigMap
metadata:
  name: "{name}"
  labels:
    app.kubernetes.io/part-of: "{name}"
data:
