"""Job queues. A job is one key, which a worker renames in a transaction.

`queue`                       adds and takes jobs
`keyed_put`                   adds a job once for an idempotency key of HTTP or gRPC
`layout`, `job_store`         the keys of a queue; the transactions on them
`job`, `held_job`             a job in the hands of a worker; its key and its renewal
`interruptions`               tells the shutdown of a worker from the failure of its job
`job_token`, `token_job`      the token of a worker that calls HTTP or gRPC; the calls with it
`job_search`                  finds the next job
`due_watch`, `idle_line`      wakes idle workers; parks those of a busy queue
`dead_letters`, `dead_notes`  the jobs that have failed too often; their errors
`backlog`                     counts the jobs in each state
"""
