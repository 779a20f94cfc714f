// Package ringway is a client for Ringway, a message queue server with leases, jobs and workflows.
//
// [Connect] returns a [Client], and [Client.Declare] a [Queue]. [Queue.Put] adds a message, and
// [Queue.Work] runs a function for each:
//
//	client, err := ringway.Connect(ctx, "127.0.0.1:7311")
//	jobs, err := client.Declare(ctx, "jobs")
//	_, err = jobs.Put(ctx, []byte("hello"))
//	err = jobs.Work(ctx, 16, func(ctx context.Context, job *ringway.Job) error {
//		return handle(job.Payload)
//	})
//
// A Client, a Queue and a [Workflow] are safe for concurrent use. A program needs one Client: it
// keeps a connection to each shard, connects again after a restart or a failover, and repeats the
// requests for which that is harmless.
//
// # Errors
//
// Use [errors.Is] with a [Code] such as [ErrQueueFull], with [ErrUnavailable] or [ErrClosed], or
// with the error of the context. A request that has failed had no effect, unless it is harmless to
// repeat or its error also matches [ErrOutcomeUnknown]. With a [LateError], [ErrPublishRefused] and
// [ErrMoveRefused], the counts say which part of the work was done.
package ringway
