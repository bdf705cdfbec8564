-- Argo CD health check for a Broker, JobScheduler, FlowTemplate, Queue or WorkerPool.
-- A suspended resource is reported as Healthy, because the Suspended state would block the sync wave indefinitely.
local status = obj.status
if status == nil or status.conditions == nil or status.observedGeneration ~= obj.metadata.generation then
  return { status = "Progressing", message = "the operator has not observed this generation yet" }
end
local conditions = {}
for _, condition in ipairs(status.conditions) do
  conditions[condition.type] = condition
end
local function holds(type, value)
  return conditions[type] ~= nil and conditions[type].status == value
end
-- An outage of the broker must not block the syncs of other resources, unless an edit of this one waits for it.
if status.readyGeneration == obj.metadata.generation then
  for _, type in ipairs({ "Ready", "Reachable" }) do
    local condition = conditions[type]
    if holds(type, "False") and (obj.kind == "Broker" or condition.reason == "BrokerNotReady") then
      return { status = "Healthy", message = "the broker is unavailable: " .. condition.message }
    end
  end
end
if holds("Ready", "False") and conditions.Ready.reason == "BrokerSuspended" then
  return { status = "Healthy", message = "suspended" }
end
if holds("Stalled", "True") then
  return { status = "Degraded", message = conditions.Stalled.message }
end
if holds("Suspended", "True") and not holds("Reconciling", "True") then
  return { status = "Healthy", message = "suspended" }
end
-- A Broker can be ready while a change is pending. A volume expansion can take hours, so it does not block a sync.
local progress = conditions.Reconciling or {}
if holds("Reconciling", "True") and progress.reason ~= "Resizing" then
  return { status = "Progressing", message = progress.message }
end
if progress.reason == "DeadlineExceeded" then
  return { status = "Degraded", message = progress.message }
end
if holds("Ready", "True") then
  -- A JobScheduler whose runs fail stays Healthy, so that it does not block the sync that fixes it.
  return { status = "Healthy", message = status.problem or conditions.Ready.message }
end
if holds("Reconciling", "True") then
  return { status = "Progressing", message = conditions.Reconciling.message }
end
if holds("Ready", "False") then
  return { status = "Degraded", message = conditions.Ready.message }
end
return { status = "Progressing", message = "not ready yet" }
