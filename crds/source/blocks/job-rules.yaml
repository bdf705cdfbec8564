- rule: '[has(self.queue), has(self.pod), has(self.http)].exists_one(x, x) && has(self.queue) == has(self.name)'
  message: set exactly one of pod, http, and queue with name
- rule: has(self.pod) || !has(self.resultFrom)
  message: resultFrom needs a pod
- rule: has(self.pod) || !has(self.memoryGrowth)
  message: memoryGrowth needs a pod
- rule: >-
    has(self.pod) || !(has(self.permanentExitCodes) || has(self.startTimeoutSeconds) || has(self.podHistory) ||
    has(self.activeDeadlineSeconds) || has(self.maxDisruptions) || has(self.lostPodTimeoutSeconds))
  message: >-
    permanentExitCodes, startTimeoutSeconds, activeDeadlineSeconds, maxDisruptions, lostPodTimeoutSeconds and
    podHistory need a pod
- rule: '!(has(self.data) && has(self.dataJSON))'
  message: data and dataJSON are mutually exclusive; leave one out
