"""Commands that run a broker and manifests on this machine: `anvilmq try` and `anvilmq dev`."""
