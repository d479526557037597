---
# This claim is never bound. The `update.sh` of a file without `workers` knows no claims of hosts, and would found the
# nodes again on empty volumes. It cannot check this claim, and so stops first.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {guard}
  annotations:
    anabranch/purpose: Stays pending, and blocks updates without `workers`. Delete it after a rescale to such a file.
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: ""
  volumeName: {guard}
  resources:
    requests:
      storage: 1Mi
