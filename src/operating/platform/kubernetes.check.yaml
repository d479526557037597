# `update.sh` runs this pod first, to find out whether the image can be pulled and its program runs.
apiVersion: v1
kind: Pod
metadata:
  name: {name}-check
spec:
  restartPolicy: Never
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
  containers:
    - name: check
      image: {image}
      args: [--version]
      resources:{resources}
