openapi: 3.1.0
info:
  title: AnvilMQ HTTP API
  version: "1"
  description: >-
    Starts jobs and pipelines, and reads their outcomes. A token with the produce scope can use every operation.
    A request with an Origin or Sec-Fetch-Site header is refused, so web pages cannot call this API.
servers: [{url: .}]
security: [{bearer: []}, {basic: []}]
paths:
  /queues/{queue}/jobs/{name}:
    post:
      operationId: addJob
      summary: Add a job.
      parameters:
      - {name: queue, in: path, required: true, schema: {$ref: "#/components/schemas/Name"}}
      - {name: name, in: path, required: true, description: The job's name., schema: {type: string, minLength: 1, maxLength: 128}}
      - {name: delay, in: query, description: Delay before the job can start., schema: {$ref: "#/components/schemas/Duration"}}
      - {name: group, in: query, description: The jobs of one group run in order., schema: {type: string}}
      - {name: priority, in: query, description: Lower values run first., schema: {type: integer, minimum: 0, maximum: 2097151}}
      - $ref: "#/components/parameters/IdempotencyKey"
      - $ref: "#/components/parameters/Key"
      - $ref: "#/components/parameters/KeyHeader"
      requestBody: {$ref: "#/components/requestBodies/Value"}
      responses: &start
        "202": {$ref: "#/components/responses/Accepted"}
        4XX: {$ref: "#/components/responses/Problem"}
        5XX: {$ref: "#/components/responses/Problem"}
  /templates/{name}/runs:
    post:
      operationId: runTemplate
      summary: Start a run of a template.
      parameters:
      - {name: name, in: path, required: true, schema: {$ref: "#/components/schemas/Name"}}
      - name: body
        in: query
        description: The parameter that receives the whole body. Without this, the body is a JSON object of parameters.
        schema: {type: string}
      - name: param.
        in: query
        description: Further parameters. Write param.NAME=TEXT for a string, and param.NAME:=JSON for any other type.
        style: form
        explode: true
        schema:
          type: object
          patternProperties: {'^param\.[A-Za-z_][A-Za-z0-9_]*:?$': {type: string}}
          additionalProperties: false
      - name: header.
        in: query
        description: Parameters that come from headers. Write header.NAME=HEADER. That header is then required.
        style: form
        explode: true
        schema:
          type: object
          patternProperties: {'^header\.[A-Za-z_][A-Za-z0-9_]*$': {type: string, pattern: "^[A-Za-z0-9_-]+$"}}
          additionalProperties: false
      - $ref: "#/components/parameters/IdempotencyKey"
      - $ref: "#/components/parameters/Key"
      - $ref: "#/components/parameters/KeyHeader"
      requestBody: {$ref: "#/components/requestBodies/Value"}
      responses: *start
  /schedulers/{name}/runs:
    post:
      operationId: triggerScheduler
      summary: Start a run of a scheduler now.
      description: The run ignores the concurrency policy. A body is ignored, except that it can provide the key.
      parameters:
      - {name: name, in: path, required: true, schema: {$ref: "#/components/schemas/Name"}}
      - $ref: "#/components/parameters/IdempotencyKey"
      - $ref: "#/components/parameters/Key"
      - $ref: "#/components/parameters/KeyHeader"
      responses: *start
  /jobs/{id}/signals/{name}:
    post:
      operationId: sendSignal
      summary: Send a signal to a durable job, or approve a step of a run.
      description: The value defaults to true. A step refuses false, and any other value approves it. Keys are ignored, because repeating a signal has no effect.
      parameters:
      - $ref: "#/components/parameters/Id"
      - {name: name, in: path, required: true, description: The name of the signal or step., schema: {type: string, minLength: 1, maxLength: 128}}
      - $ref: "#/components/parameters/Key"
      - $ref: "#/components/parameters/KeyHeader"
      requestBody: {$ref: "#/components/requestBodies/Value"}
      responses: *start
  /jobs/{id}/rejections/{name}:
    post:
      operationId: rejectStep
      summary: Reject a step of a run that is waiting for its approval.
      parameters:
      - $ref: "#/components/parameters/Id"
      - {name: name, in: path, required: true, description: The name of the step., schema: {type: string, minLength: 1, maxLength: 128}}
      - {name: reason, in: query, description: The message with which the step is cancelled., schema: {type: string, maxLength: 1024}}
      responses: *start
  /jobs/{id}:
    get:
      operationId: getJob
      summary: Return the state of a job or a run, and its result or error.
      parameters:
      - $ref: "#/components/parameters/Id"
      - {name: wait, in: query, description: "Time to wait for the job to finish, up to 60s.", schema: {$ref: "#/components/schemas/Duration"}}
      responses:
        "200":
          description: The job, which may have failed or may not have finished yet.
          content: {application/json: {schema: {$ref: "#/components/schemas/Job"}}}
        4XX: {$ref: "#/components/responses/Problem"}
        5XX: {$ref: "#/components/responses/Problem"}
components:
  securitySchemes:
    bearer: {type: http, scheme: bearer}
    basic: {type: http, scheme: basic, description: The password is the token. The user name is ignored.}
  parameters:
    Id: {name: id, in: path, required: true, description: The ID of a job or a run., schema: {type: string, pattern: "^[0-9A-HJKMNP-TV-Z]{26}$"}}
    IdempotencyKey:
      name: Idempotency-Key
      in: header
      description: An identical request with the same key returns the first ID. A different request gets status 409.
      schema: {type: string, minLength: 1}
    Key: {name: key, in: query, description: Uses the SHA-256 of the body as the key., schema: {type: string, enum: [body]}}
    KeyHeader:
      name: keyHeader
      in: query
      description: The name of another header that holds the key. That header is then required.
      schema: {type: string, pattern: "^[A-Za-z0-9_-]+$"}
  requestBodies:
    Value:
      description: A value of up to 1 MiB. A body without a content type is JSON.
      content:
        application/json: {schema: {}}
        text/plain: {schema: {type: string}}
        application/octet-stream: {schema: {type: string, format: binary}}
  responses:
    Accepted:
      description: The broker has stored the request.
      headers:
        Location: {description: The path of the job., required: true, schema: {type: string}}
      content: {application/json: {schema: {$ref: "#/components/schemas/Accepted"}}}
    Problem:
      description: The request failed. After status 408 or 5xx, repeat it with the same key, because it may have been stored.
      headers:
        Retry-After: {description: Seconds to wait after status 503., schema: {type: integer}}
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
  schemas:
    Accepted:
      type: object
      required: [id, existing]
      properties:
        id: {type: string}
        existing: {type: boolean, description: Whether this request repeated an earlier one.}
        late: {type: boolean, description: "For a signal, whether the job's wait for it had already timed out."}
    Problem:
      type: object
      required: [title, status, reason, detail]
      properties:
        title: {type: string}
        status: {type: integer}
        reason: {type: string, description: "A stable identifier, such as QUEUE_FULL."}
        detail: {type: string}
    Waiting:
      type: object
      description: Why an unfinished job is not running. For a run, it describes a step that the run is waiting for.
      required: [reason, message]
      properties:
        reason: {type: string, description: "A stable identifier, such as approval, slot, no_worker, blocked or running."}
        message: {type: string}
        step: {type: string}
        jobId: {type: string, description: The ID of that step's job.}
    Name: {type: string, pattern: "^[A-Za-z0-9_][A-Za-z0-9_.:-]{0,127}$"}
    Duration: {type: string, examples: [30s]}
    Job:
      type: object
      required: [id, queue, name, state, finished]
      properties:
        id: {type: string}
        queue: {type: string}
        name: {type: string}
        state: {type: string, enum: [waiting, delayed, waiting_children, active, completed, failed, cancelled]}
        finished: {type: boolean}
        waiting: {$ref: "#/components/schemas/Waiting"}
        result: {description: The JSON result of a completed job.}
        resultBase64: {type: string, description: A result that is not JSON.}
        resultContentType: {type: string}
        error:
          type: object
          description: Why the job failed or was cancelled, or why the result of a completed job is unavailable.
          required: [reason, message]
          properties:
            reason: {type: string}
            message: {type: string}
