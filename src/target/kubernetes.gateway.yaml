---
apiVersion: v1
kind: Service
metadata:
  name: {name}-gateway
  labels:
    app.kubernetes.io/part-of: "{name}"
spec:
  selector:
    app.kubernetes.io/name: {name}-gateway
  ports:
    - name: http
      port: {port}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {name}-gateway
  labels:
    app.kubernetes.io/part-of: "{name}"
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: {name}-gateway
  template:
    metadata:
      labels:
        app.kubernetes.io/name: {name}-gateway
      annotations:
        anabranch/revision: "{revision}"
    spec:
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
      containers:
        - name: gateway
          image: {image}
          args: [gateway, /gateway/deployment.toml, "--http=0.0.0.0:{port}", --log=json]
          ports:
            - name: http
              containerPort: {port}
          resources:{resources}
          readinessProbe:
            tcpSocket:
              port: http
          volumeMounts:
            - name: files
              mountPath: /gateway
              readOnly: true
      volumes:
        - name: files
          secret:
            secretName: {name}-gateway
