// Package workflow has durable functions: workflows, their steps, and the worker that runs both.
//
// A workflow is a function that outlives its process. The runtime stores what it has asked for, and a
// worker runs it again from its beginning to go on. So it must take the same path in every replay:
// it does I/O in steps, and takes time, random numbers and concurrency from its [Context].
// outriggertest.CheckWorkflows finds the lines that break this rule.
//
// A workflow that returns outrigger.Reject, or that is cancelled, runs its compensations and ends.
// Any other error, and a panic, pauses the instance until it is retried or cancelled.
package workflow
