# The scripts fill in this pod, to run a command on a node's volume.
apiVersion: v1
kind: Pod
metadata:
  name: "@POD"
spec:
  nodeName: "@MACHINE"
  restartPolicy: Never
  terminationGracePeriodSeconds: 0
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
  containers:
    - name: check
      image: {image}
      command: [@COMMAND]
      resources:{resources}
      volumeMounts:
        - name: data
          mountPath: /data
        - name: files
          mountPath: /etc/anabranch
  volumes:
    - name: data
      persistentVolumeClaim:
        claimName: "@CLAIM"
    - name: files
      configMap:
        name: {name}-check
        optional: true
