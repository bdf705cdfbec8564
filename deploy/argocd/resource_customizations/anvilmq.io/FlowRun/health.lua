-- Argo CD health check for a FlowRun. A run is Healthy only if it has succeeded.
local status = obj.status
if status == nil or status.conditions == nil or status.observedGeneration ~= obj.metadata.generation then
  return { status = "Progressing", message = "the operator has not observed this generation yet" }
end
-- A run that cannot start must end the sync, and must not let it pass.
for _, condition in ipairs(status.conditions) do
  if condition.type == "Stalled" and condition.status == "True" then
    return { status = "Degraded", message = condition.message }
  end
end
for _, condition in ipairs(status.conditions) do
  if condition.type == "Succeeded" then
    if condition.status == "True" then
      return { status = "Healthy", message = condition.message }
    end
    if condition.status == "False" then
      return { status = "Degraded", message = condition.message }
    end
    local progress = status.progress ~= nil and (status.progress .. " done: ") or ""
    return { status = "Progressing", message = progress .. (condition.message or "") }
  end
end
return { status = "Progressing", message = "not submitted yet" }
