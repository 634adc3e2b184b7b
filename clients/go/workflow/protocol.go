// The words of the protocol between a worker and its runtime.

package workflow

const (
	eventStart  = "start"
	eventDone   = "done"
	eventFailed = "failed"
	eventSignal = "signal"
	eventUpdate = "update"
	eventCancel = "cancel"

	commandStep    = "step"
	commandChild   = "child"
	commandSleep   = "sleep"
	commandWait    = "wait"
	commandBackoff = "backoff"
	commandSend    = "send"
	commandReply   = "reply"

	outcomeWaiting   = "waiting"
	outcomeReturned  = "returned"
	outcomeRejected  = "rejected"
	outcomeCancelled = "cancelled"
	outcomeContinued = "continued"
	outcomeRaised    = "raised"
	outcomeDiverged  = "diverged"
	outcomeUnknown   = "unknown"
	outcomeUncached  = "uncached"

	typeCompensationFailed = "CompensationFailed"
	typeInvalidValue       = "InvalidValue"
	typeMisuse             = "Misuse"
	typeNotDeterministic   = "NotDeterministic"
	typeNotRegistered      = "NotRegistered"
	typePanic              = "Panic"
	typeRejected           = "Rejected"
	typeStepCancelled      = "StepCancelled"
	typeStepFailed         = "StepFailed"
	typeTemporaryRefusal   = "TemporaryRefusal"
	typeUnhandled          = "Unhandled"
)
