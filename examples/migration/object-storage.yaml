# Init containers fetch a file and process it, and the main container uploads the output.
# The Secret object-storage has AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and, for a service other than AWS, AWS_ENDPOINT_URL.
apiVersion: anvilmq.io/v1alpha1
kind: FlowTemplate
metadata: {name: object-storage}
spec:
  params: [{name: bucket}, {name: key}]
  steps:
  - name: sort
    job:
      pod:
        spec:
          volumes: [{name: files, emptyDir: {}}]
          initContainers:
          - name: fetch
            image: registry.example.com/boto3:1  # Any image with Python and boto3.
            command: [python, -c]
            args: ['import boto3, sys; boto3.client("s3").download_file(*sys.argv[1:])', $(BUCKET), $(KEY), /files/in]
            env: [{name: BUCKET, value: $(params.bucket)}, {name: KEY, value: $(params.key)}]
            envFrom: [{secretRef: {name: object-storage}}]
            volumeMounts: [{name: files, mountPath: /files}]
          - name: sort
            image: busybox:1.37
            command: [sh, -ec, 'sort /files/in > /files/out']
            volumeMounts: [{name: files, mountPath: /files}]
          containers:
          - name: upload
            image: registry.example.com/boto3:1
            command: [python, -c]
            args: ['import boto3, sys; boto3.client("s3").upload_file(*sys.argv[1:])', /files/out, $(BUCKET), $(KEY)]
            env: [{name: BUCKET, value: $(params.bucket)}, {name: KEY, value: sorted/$(params.key)}]
            envFrom: [{secretRef: {name: object-storage}}]
            volumeMounts: [{name: files, mountPath: /files}]
