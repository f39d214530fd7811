openapi: 3.1.0
info:
  title: odgm
  version: "1"
  description: >-
    Objects, lists, events and administration of an odgm grid. Any node serves all keys, if `http.data` allows it.
    A `*` in a path is literal. New fields and refusal codes may be added.
servers: [{url: .}]
security: [{}, {login: []}, {token: []}]
paths:
  /odgm/{collection}/*/{object}:
    parameters:
      - &collection {name: collection, in: path, required: true, example: default, schema: {type: string, pattern: "^[a-z0-9][a-z0-9_-]{0,62}$"}}
      - &object {name: object, in: path, required: true, example: alice, schema: {$ref: "#/components/schemas/Name"}}
    get:
      operationId: getObject
      summary: Read the value of an object
      parameters: &read
        - &timeout {name: timeout, in: query, description: How long the node works on the request, schema: &duration {$ref: "#/components/schemas/Duration"}}
        - &cons {name: cons, in: query, description: By default the strongest consistency of the collection, schema: {type: string, enum: [linearizable, local]}}
        - &at {name: at, in: query, description: "Read the state of an age such as `10m`, or of an RFC 3339 time. 410 if it is not retained", schema: {type: string}}
        - {name: preview, in: query, description: Only so many bytes of the value, schema: {type: integer, minimum: 0, maximum: 8388608}}
        - &raw {name: raw, in: query, description: "ROS messages as they are stored, instead of their fields as JSON", schema: &flag {type: integer, enum: [0, 1]}}
        - {name: file, in: query, description: "The content of an object that is a file, instead of its manifest. Takes no other parameter", schema: *flag}
        - &ifMatch {name: If-Match, in: header, description: "ETags or revisions, of which one must be current; `*`: the key must have a value", schema: &string {type: string}}
        - &ifNoneMatch {name: If-None-Match, in: header, description: "ETags or revisions, of which none may be current; `*`: the key must have no value", schema: *string}
      responses: &value
        "200": {$ref: "#/components/responses/Value"}
        "304": {description: The object has a version in If-None-Match}
        4XX: &refused {$ref: "#/components/responses/Refused"}
        5XX: *refused
    put:
      operationId: putObject
      summary: Set the value of an object to JSON
      parameters: &put
        - &ttl {name: ttl, in: query, description: The time to live, schema: *duration}
        - &ifCreated {name: if_created, in: query, description: "The required `created_revision`, such as the token of a lock", schema: &number {type: integer, format: int64, minimum: 0}}
        - &ifClaim {name: if_claim, in: query, description: The token of a claim that the object must still have, schema: *number}
        - &rid {name: Idempotency-Key, in: header, description: The request id of 1 to 64 bytes. A retry with the same one runs only once, schema: *string}
        - &attachment {name: Odgm-Attachment, in: header, description: "The writer's attachment, in base64", schema: *string}
        - *ifMatch
        - *ifNoneMatch
        - *timeout
      requestBody: &payload
        description: Any JSON. `putBytes` and `changeBytes` take other values
        # Generators cannot tell a body without a type from its alternatives.
        content: {application/json: {schema: {}, example: {battery: 80}}}
      responses: &written
        "200": {$ref: "#/components/responses/Written"}
        4XX: *refused
        5XX: *refused
    post:
      operationId: changeObject
      summary: Run a command on an object
      parameters: &command
        - {name: op, in: query, required: true, example: merge, description: "`merge` takes a JSON merge patch. `lock` and `fail` are not for entries", schema: {type: string, enum: [put, delete, merge, increment, touch, lock, fail]}}
        - {name: ttl, in: query, description: "The time to live. Required for `lock` and `touch`, which also takes `none`", schema: *string}
        - {name: by, in: query, description: The amount of an increment, schema: {type: integer, format: int64}}
        - &wait {name: wait, in: query, description: "How long to wait for a lock or for work: `0`, or a duration up to `1h`", schema: *string}
        - *ifCreated
        - *ifClaim
        - *rid
        - *attachment
        - *ifMatch
        - *ifNoneMatch
        - *timeout
      requestBody: *payload
      responses: *written
    delete:
      operationId: deleteObject
      summary: Delete an object with its entries
      parameters: &delete [*ifCreated, *ifClaim, *rid, *ifMatch, *ifNoneMatch, *timeout]
      responses: *written
  /odgm/{collection}/*/{object}/{entry}:
    parameters:
      - *collection
      - *object
      - {name: entry, in: path, required: true, example: state, schema: {$ref: "#/components/schemas/Name"}}
    get: {operationId: getEntry, summary: Read an entry, parameters: *read, responses: *value}
    put: {operationId: putEntry, summary: Set an entry, parameters: *put, requestBody: *payload, responses: *written}
    post: {operationId: changeEntry, summary: Run a command on an entry, parameters: *command, requestBody: *payload, responses: *written}
    delete: {operationId: deleteEntry, summary: Delete an entry, parameters: *delete, responses: *written}
  /odgm/{collection}/*:
    parameters:
      - *collection
      - &key {name: key, in: query, required: true, example: alice/state, description: "`OBJECT` or `OBJECT/ENTRY`", schema: *string}
    put:
      operationId: putBytes
      summary: Set an object or an entry to any bytes
      parameters: *put
      requestBody: &bytes
        description: Any bytes. Content-Type is stored as their encoding
        content: {application/octet-stream: {schema: &binary {type: string, format: binary}, example: "{}"}}
      responses: *written
    post: {operationId: changeBytes, summary: "Run a command with any bytes, such as the name of a lock's holder", parameters: *command, requestBody: *bytes, responses: *written}
  /odgm/@near/{collection}/*:
    get:
      operationId: getNear
      summary: Read a key from the nearest replica, which may be stale
      parameters: [*collection, *key]
      responses: *value
  /odgm/{collection}/{partition}.json:
    get:
      operationId: list
      summary: List keys
      description: &lines Without `.json`, the response has one item in each line, as `application/jsonl`.
      parameters:
        - *collection
        - {name: partition, in: path, required: true, example: "*", description: "A number, `all` for one list in the order of the ids, or `*` for one partition after another", schema: {type: string, pattern: '^(\*|all|[0-9]{1,4})$'}}
        - {name: key, in: query, required: true, example: "**", description: "A pattern with a wildcard: `*`, `**`, `robot$*`, `alice/*`", schema: {type: string, pattern: '\*'}}
        - {name: where, in: query, example: /battery < 90, description: "Conditions as text, or as a JSON list of `[pointer, operator, value]`", schema: *string}
        - &limit {name: limit, in: query, description: "The maximum number of results of each partition, or of `all`", schema: {type: integer, format: int64, minimum: 1}}
        - &end {name: end, in: query, example: 1, description: Each partition finishes with an END, schema: *flag}
        - &keys {name: keys, in: query, description: Omit the values, schema: *flag}
        - &preview {name: preview, in: query, description: "Only so many bytes of each value, and its `size`", schema: {type: integer, minimum: 0, maximum: 4096}}
        - &captured {name: captured, in: query, description: "The own name of captured keys, or a ROS topic. `key` must be `**`", schema: *string}
        - *raw
        - {name: skip_chunks, in: query, description: Omit the chunks of files. Counts still include them, schema: *flag}
        - {name: cursor, in: query, description: "`next` of an END. Needs a partition number", schema: *string}
        - {name: start, in: query, description: The first id or entry, schema: *string}
        - {name: stop, in: query, description: The id or entry before which the list ends, schema: *string}
        - {name: reverse, in: query, description: List in descending order, schema: *flag}
        - {name: index, in: query, description: "The index for `eq`, `ge` and `lt`", schema: *string}
        - {name: eq, in: query, description: The indexed value, schema: *string}
        - {name: ge, in: query, description: The least indexed value, schema: *string}
        - {name: lt, in: query, description: The indexed value before which the list ends, schema: *string}
        - {name: count, in: query, description: Return only the ENDs, schema: *flag}
        - {name: sum, in: query, description: &aggregate A JSON pointer. Each END has this aggregate of its numbers, schema: *string}
        - {name: min, in: query, description: *aggregate, schema: *string}
        - {name: max, in: query, description: *aggregate, schema: *string}
        - {name: _time, in: query, description: "The samples of one key of a series, such as `[now(-1h)..]`", schema: *string}
        - {name: last, in: query, description: Only this many of the newest results of a series, schema: {type: integer, minimum: 1}}
        - {name: step, in: query, description: One result for each such interval of a series, schema: *duration}
        - {name: of, in: query, description: The JSON pointer of the number that each interval summarizes, schema: *string}
        - *at
        - *cons
        - *timeout
      responses: &listed
        "200":
          description: The keys, and the ENDs if requested. A refusal after the first page is the last item
          content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Line"}}}}
        4XX: *refused
        5XX: *refused
  /odgm/@ev/{collection}/{partition}.json:
    get:
      operationId: changes
      summary: Replay changes
      description: *lines
      parameters:
        - *collection
        - &partitions {name: partition, in: path, required: true, example: "*", description: "A number, or `*` for all", schema: {type: string, pattern: '^(\*|[0-9]{1,4})$'}}
        - &changed {name: key, in: query, required: true, example: "**", description: A key or a pattern, schema: *string}
        - &from {name: from, in: query, description: "The first revision, or `now`", schema: {type: string, pattern: "^(now|[0-9]+)$"}}
        - {name: last, in: query, description: "Only the newest changes of each partition. Needs `preview`", schema: {type: integer, minimum: 1, maximum: 1000}}
        - {name: previous, in: query, description: Add the value that each change replaced, schema: *flag}
        - *limit
        - *end
        - *keys
        - *preview
        - *captured
        - *raw
        - *timeout
      responses: *listed
  /odgm/@ev/{collection}/{partition}:
    get:
      operationId: watch
      summary: Watch changes
      description: "Needs `Accept: text/event-stream`, and a client that reads a response as it arrives. Without that header, it is a replay."
      parameters:
        - *collection
        - *partitions
        - *changed
        - *from
        - {name: heartbeat, in: query, description: "Send `live` or `stale` at once and every 5 s", schema: *flag}
        - {name: Last-Event-ID, in: header, description: Continues after this event, schema: *string}
        - {name: after, in: query, description: "The same, unless the header is given", schema: *string}
        - {name: previous, in: query, description: "Add the value that each change replaced. Needs `preview`", schema: *flag}
        - *preview
        - *captured
        - *raw
      responses:
        "200":
          description: >-
            Server-sent events: `put` and `delete` with a `Key`, `live` with an empty object, and `stale`, `compacted`,
            `busy` and `refused` with a `Refusal`
          content: {text/event-stream: {schema: *string}, application/jsonl: {x-itemSchema: {$ref: "#/components/schemas/Line"}}}
        4XX: *refused
        5XX: *refused
  /odgm/@cmd/{collection}/{partition}:
    post:
      operationId: changePartition
      summary: Run a transaction, or claim or wait for work
      parameters:
        - *collection
        - &partition {name: partition, in: path, required: true, example: 3, schema: {type: integer, minimum: 0, maximum: 1023}}
        - {name: op, in: query, required: true, example: txn, schema: {type: string, enum: [txn, claim, peek]}}
        - {name: max_attempts, in: query, description: The failed claims after which an object is set aside, schema: {type: integer, minimum: 1}}
        - {name: retry_delay, in: query, description: The delay after the first failed claim, schema: *string}
        - *ttl
        - *wait
        - *rid
        - *timeout
      requestBody:
        description: The transaction, or the name of the worker
        content:
          application/json: {schema: {$ref: "#/components/schemas/Transaction"}, example: {then: [{increment: {object: alice, entry: visits}}]}}
          application/octet-stream: {schema: *binary}
      responses:
        "200":
          description: The outcome
          content:
            application/json:
              schema:
                anyOf:
                  - title: Transacted
                    type: object
                    required: [branch, revision, results]
                    properties:
                      branch: {type: string, enum: [then, else]}
                      revision: *number
                      results: {type: array, items: {type: object, properties: {object: *string, revision: *number, created_revision: *number, version: *number, value: *string}}}
                  - {title: Claimed, type: object, required: [object, revision], properties: {object: *string, revision: *number, token: *number, attempt: *number}}
                  - {title: Peeked, type: object, required: [partition], properties: {partition: *number}}
        4XX: *refused
        5XX: *refused
  /odgm/@meta/{collection}:
    get:
      operationId: getMeta
      summary: Read the partitions of a collection and their nodes
      parameters: [*collection]
      responses: &described
        "200": {description: The collection, content: {application/json: {schema: {$ref: "#/components/schemas/Collection"}}}}
        4XX: *refused
        5XX: *refused
  /odgm/@admin/collections:
    get:
      operationId: listCollections
      summary: List the collections
      responses:
        "200": {description: The collections, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Collection"}}}}}
        4XX: *refused
        5XX: *refused
  /odgm/@admin/collections/{collection}:
    parameters: [*collection]
    get: {operationId: getCollection, summary: Describe a collection, responses: *described}
    post:
      operationId: changeCollection
      summary: Create, change or delete a collection
      parameters:
        - {name: op, in: query, required: true, example: update, schema: {type: string, enum: [create, update, repartition, demote, promote, delete]}}
        - {name: to, in: query, description: The new number of partitions, schema: &count {type: integer, minimum: 1, maximum: 1024}}
        - *rid
      requestBody:
        content: {application/json: {schema: {$ref: "#/components/schemas/Description"}, example: {limits: {objects: 100000}}}}
      responses: &reported
        "200": &report {description: The result, content: {application/json: {schema: {type: object}}}}
        4XX: *refused
        5XX: *refused
  /odgm/@admin/nodes:
    get:
      operationId: listNodes
      summary: List the nodes
      responses:
        "200": {description: The nodes, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Node"}}}}}
        4XX: *refused
        5XX: *refused
  /odgm/@admin/nodes/{node}:
    parameters: [{name: node, in: path, required: true, example: odgm-0, schema: {$ref: "#/components/schemas/Name"}}]
    get:
      operationId: getNode
      summary: Describe a node
      responses:
        "200": {description: The node, content: {application/json: {schema: {$ref: "#/components/schemas/Node"}}}}
        4XX: *refused
        5XX: *refused
    post:
      operationId: changeNode
      summary: Drain, remove or replace a node
      parameters:
        - {name: op, in: query, required: true, example: undrain, schema: {type: string, enum: [drain, undrain, remove, replace]}}
        - {name: with, in: query, description: The waiting node that replaces it, schema: *string}
        - *rid
      responses: *reported
  /odgm/@admin/shards/{collection}/{partition}:
    parameters: [*collection, *partition]
    get: {operationId: getShard, summary: Describe the serving replica of a partition, responses: *reported}
    post:
      operationId: changeShard
      summary: Transfer, compact, snapshot or check a partition
      parameters:
        - {name: op, in: query, required: true, example: check, schema: {type: string, enum: [transfer, compact, snapshot, check]}}
        - {name: to, in: query, description: The node that takes over, schema: *string}
        - *rid
      responses: *reported
  /odgm/@admin/cluster:
    get:
      operationId: getCluster
      summary: Describe the cluster, or list what salvages have lost
      parameters: [{name: op, in: query, schema: {type: string, enum: [status, losses]}}]
      responses: *reported
    post:
      operationId: changeCluster
      summary: Finalize an upgrade, or dismiss the losses
      parameters: [{name: op, in: query, required: true, example: finalize, schema: {type: string, enum: [finalize, dismiss]}}]
      responses: *reported
  /odgm/@admin/fleet:
    get:
      operationId: listRobots
      summary: List the robots with their syncs and mirrors
      responses:
        "200": {description: The robots, content: {application/json: {schema: {type: array, items: {type: object}}}}}
        4XX: *refused
        5XX: *refused
  /odgm/@admin/health:
    get:
      operationId: getHealth
      summary: Read a node's view of the cluster
      parameters: [{name: op, in: query, schema: {type: string, enum: [status, overview, slow]}}]
      responses: *reported
  /livez:
    get:
      operationId: getLiveness
      summary: Check that the process responds
      security: []
      responses: {"200": {description: The node is alive, content: &text {text/plain: {schema: *string}}}}
  /readyz:
    get:
      operationId: getReadiness
      summary: Check that the node can serve
      security: &monitoring [{}, {token: []}]
      parameters:
        - {name: verbose, in: query, description: "If present, each check is listed", schema: *string}
        - {name: majority, in: query, description: The node must also reach a majority, schema: {type: boolean}}
      responses:
        "200": {description: The node is ready, content: *text}
        "401": &noToken {description: The token is missing or wrong, content: *text}
        "503": {description: The node is not ready, content: *text}
  /status:
    get:
      operationId: getStatus
      summary: Read the state of the node and its replicas
      security: *monitoring
      responses: {"200": *report, "401": *noToken, "503": &stalled {description: The disk is not responding, content: *text}}
  /metrics:
    get:
      operationId: getMetrics
      summary: Read the metrics
      security: *monitoring
      responses: {"200": {description: The Prometheus text format, content: *text}, "401": *noToken, "503": *stalled}
components:
  securitySchemes:
    login: {type: http, scheme: basic, description: A user of `access`}
    token: {type: http, scheme: bearer, description: The token in `http.token_file`}
  responses:
    Value:
      description: The value, with its encoding as Content-Type
      headers:
        ETag: &etag {required: true, description: The incarnation and revision of the object, schema: {type: string, pattern: '^"[0-9a-f]{32}-[0-9]+"$'}}
        Odgm-Revision: {required: true, description: The revision of the object's last change, schema: *number}
        Odgm-Created-Revision: {description: The revision of its first change, schema: *number}
        Odgm-Version: {description: The number of its changes, schema: *number}
        Odgm-Expires-Unix-Ms: {description: When the key expires, schema: *number}
        Odgm-Ttl-Ms: {description: "The time until then, by the clock of this node", schema: *number}
        Odgm-Size: {description: "With `preview`, the bytes of the whole value", schema: *number}
        Odgm-Ros-Type: {description: The type of a ROS message that was decoded to JSON, schema: *string}
        Odgm-Encoding: {description: The exact encoding, schema: *string}
        Odgm-Attachment: {description: "The writer's attachment, in base64", schema: *string}
      content: {application/octet-stream: {schema: *binary}, "*/*": {}}
    Written:
      description: The change is durable and applied
      headers: {ETag: *etag}
      content: {application/json: {schema: {$ref: "#/components/schemas/Written"}}}
    Refused:
      description: A refusal. Its `code` decides the status, except that a failed condition in a header is 412, and a ROS message that cannot be decoded is 422
      headers: {Retry-After: {description: Seconds until a retry, schema: *number}}
      content: {application/json: {schema: {$ref: "#/components/schemas/Refusal"}}}
  schemas:
    Name: {type: string, description: 1 to 255 bytes of UTF-8, pattern: '^[^@/*$?#\x00-\x1f][^/*$?#\x00-\x1f]*$', maxLength: 255}
    Duration: {type: string, pattern: "^[1-9][0-9]*(ms|s|m|h|d)$"}
    Written:
      type: object
      required: [revision, created_revision, version, incarnation]
      properties:
        revision: *number
        created_revision: *number
        version: *number
        incarnation: &incarnation {type: string, pattern: "^[0-9a-f]{32}$"}
        expires_unix_ms: *number
        value: {type: string, description: "The result of an increment, or the token of a lock"}
    Refusal:
      type: object
      required: [code, message, applied, retry]
      properties:
        code: {type: string, description: "The cause, such as `NOT_FOUND` or `CONFLICT`"}
        message: *string
        applied: {type: string, enum: ["no", unknown], description: Whether a command took effect}
        retry: {type: boolean, description: Whether the same request may succeed later}
        rid: {type: string, description: The Idempotency-Key with which to retry}
        earliest: {type: string, description: "The earliest possible `at`, in RFC 3339"}
        revision: *number
    Line:
      anyOf: [{$ref: "#/components/schemas/Key"}, {$ref: "#/components/schemas/End"}, {$ref: "#/components/schemas/Total"}, {$ref: "#/components/schemas/Refusal"}]
    Key:
      type: object
      required: [collection, partition, object, revision, created_revision, version, incarnation]
      properties:
        collection: *string
        partition: *number
        object: *string
        entry: *string
        captured_key: *string
        ros_topic: *string
        ros_type: {type: string, description: "The type of a ROS message, whose fields are in `value` as JSON"}
        decode_error: {type: string, description: Why a ROS message is shown as it is stored}
        value: {type: [string, "null"], description: A value that is UTF-8; null for an object with only entries}
        base64: {type: string, description: Any other value}
        size: *number
        encoding: *string
        revision: *number
        created_revision: *number
        version: *number
        incarnation: *incarnation
        expires_unix_ms: *number
        kind: {type: string, enum: [put, delete]}
        time: {type: [string, "null"], format: date-time}
        previous:
          description: The value that a change replaced, if requested. Null if the key had none, and absent if it is not known
          oneOf: [{$ref: "#/components/schemas/Previous"}, {type: "null"}]
    Previous:
      type: object
      required: [encoding, time]
      properties:
        value: {type: string, description: A value that is UTF-8}
        base64: {type: string, description: Any other value}
        size: *number
        encoding: *string
        ros_type: *string
        decode_error: *string
        expires_unix_ms: *number
        time: {type: [string, "null"], format: date-time, description: When the value was written}
    End:
      type: object
      required: [code, collection, partition, partitions, incarnation, revision, count]
      properties:
        code: {type: string, const: END}
        collection: *string
        partition: *number
        partitions: *count
        incarnation: *incarnation
        revision: *number
        count: *number
        next: {type: string, description: The next `cursor` of a list or `from` of a replay}
        sum: &total {type: [number, "null"]}
        min: *total
        max: *total
        undecodable: {type: integer, description: The ROS messages that a filter or an aggregate could not read}
    Total:
      type: object
      description: The END of `all`
      required: [code, collection, count]
      additionalProperties: false
      properties: {code: {type: string, const: END}, collection: *string, count: *number, sum: *total, min: *total, max: *total, undecodable: *number}
    Transaction:
      type: object
      description: If all checks hold, the steps in `then` run, otherwise those in `else`
      additionalProperties: false
      properties:
        if:
          type: array
          items:
            type: object
            required: [object]
            properties: {object: *string, entry: *string, revision: *number, created_revision: *number, claim: *number, absent: {type: boolean}, value: &given {$ref: "#/components/schemas/Payload"}}
        then: &steps {type: array, items: {$ref: "#/components/schemas/Step"}}
        else: *steps
    Step:
      type: object
      minProperties: 1
      maxProperties: 1
      additionalProperties: false
      properties:
        put: {type: object, required: [object, value], properties: {object: *string, entry: *string, value: *given, encoding: *string, ttl: *duration}}
        delete: {type: object, required: [object], properties: {object: *string, entry: *string}}
        increment: {type: object, required: [object], properties: {object: *string, entry: *string, by: {type: integer, format: int64}}}
        touch: {type: object, required: [object, ttl], properties: {object: *string, entry: *string, ttl: *string}}
        merge: {type: object, required: [object, patch], properties: {object: *string, entry: *string, patch: {}, ttl: *duration}}
    Payload:
      oneOf: [*string, {type: object, required: [base64], properties: {base64: *string}}]
    Description:
      type: object
      properties:
        partitions: *count
        partition_by: *string
        replication: &replication {type: string, enum: [raft, mst, eventual, none]}
        replicas: {type: integer, minimum: 1, maximum: 7}
        storage: {type: string, enum: [disk, memory]}
        indexes: {type: array, maxItems: 16, items: {type: object, required: [name], properties: {name: *string, path: *string, entry: *string}}}
        capture: {type: array, maxItems: 16, items: {type: object, required: [keys], properties: {keys: *string}}}
        events: {type: object}
        limits: {type: object}
        tombstones: {type: object}
    Collection:
      type: object
      required: [collection, partitions, hash, replication, incarnation, shards]
      properties:
        collection: *string
        partitions: *count
        hash: *string
        replication: *replication
        incarnation: *incarnation
        rid_window_ms: *number
        shards: {type: array, items: {type: object, properties: {partition: *number, serving: {type: [string, "null"]}, replicas: {type: array, items: *string}}}}
    Node:
      type: object
      required: [name, id, state]
      properties:
        name: *string
        id: *number
        zone: *string
        state: {type: string, description: "`present`, `absent`, `drained`, `waiting` or `leaving`"}
        replicas: *number
        version: {type: [string, "null"]}
