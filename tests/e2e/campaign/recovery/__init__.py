"""Histories in which the database, the cluster or both go back in time, and the API server fails.

FlowRuns are also recreated, alone or with a new cluster around the surviving database.

| Module | Responsibility |
|---|---|
| `repository` | Generates the manifests that are in Git. |
| `history` | Makes backups, causes disasters, and recovers from them as the manual says. |
| `kubelet` | Runs the broker and the restore as their pods say, and restarts processes that exit. |
| `api_proxy` | Answers the operator and the runner with errors. |
| `promise` | Judges the effects. |

The generator has these restrictions:

- Pods never fail, and have no workspace or time limit. No step waits for an approval.
- Every definition exists before the first backup, and only a suspension changes it.
- A directory replaces the bucket, and no backup is scheduled.
- Only FlowRuns are deleted and recreated in a running cluster.
- One disaster ends before the next begins.
"""
