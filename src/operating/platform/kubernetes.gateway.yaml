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
      targetPort: http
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
          args: [gateway, /gateway/deployment.toml, "--http=[::]:8080", --log=json]
          envFrom:
            - secretRef:
                name: {name}-environment
                optional: true
          lifecycle:
            preStop:
              # New connections arrive until all machines have removed the pod from the Service.
              exec:
                command: [sleep, "5"]
          ports:
            - name: http
              containerPort: 8080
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
