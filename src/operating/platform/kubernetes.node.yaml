---
# A pod's address changes when it moves. This Service gives it a fixed address that exists before the pod does.
apiVersion: v1
kind: Service
metadata:
  name: {host}
  labels:
    app.kubernetes.io/part-of: "{name}"
spec:
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {host}
  ports:
    - name: node
      port: 7000{ports}
