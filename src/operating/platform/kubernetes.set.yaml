---
apiVersion: v1
kind: Service
metadata:
  name: {set}
  labels:
    app.kubernetes.io/part-of: "{name}"
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: {set}
  ports:
    - name: node
      port: 7000
    - name: http
      port: 9100
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {set}
  labels:
    app.kubernetes.io/part-of: "{name}"
spec:
  serviceName: {set}
  replicas: {size}
  # A node is not ready until it has connected to all others, so the pods must start in parallel.
  podManagementPolicy: Parallel{strategy}
  selector:
    matchLabels:
      app.kubernetes.io/name: {set}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: {set}
        app.kubernetes.io/part-of: "{name}"
      annotations:
        anabranch/revision: "{revision}"
        anabranch/stamp: "{stamp}"
        prometheus.io/scrape: "true"
        prometheus.io/port: "9100"
    spec:
      terminationGracePeriodSeconds: 20
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
{affinity}      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchExpressions:
              - key: app.kubernetes.io/name
                operator: In
                values: [{family}]
      containers:
        - name: node
          image: {image}
          args:
            - node
            - /etc/anabranch/deployment.toml
            - {argument}
            - "--listen=[::]:7000"
            - --log=json
          envFrom:
            - secretRef:
                name: {name}-environment
                optional: true
            - configMapRef:
                name: {name}-init
                optional: true
          env:
            - name: NUMBER
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
          ports:
            - name: node
              containerPort: 7000
            - name: http
              containerPort: 9100
          resources:{resources}
          livenessProbe:
            httpGet:
              path: /live
              port: http
            periodSeconds: 5
          readinessProbe:
            httpGet:
              path: /ready?spare
              port: http
            periodSeconds: 2
          volumeMounts:
            - name: data
              mountPath: /data
            - name: files
              mountPath: /etc/anabranch{mounts}
      volumes:
        - name: files
          projected:
            sources:
              - configMap:
                  name: "{name}"{volumes}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
