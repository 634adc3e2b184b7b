package outrigger

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"outrigger.dev/outrigger.git/clients/go/internal/exactjson"
)

// The kinds of [Error], for errors.Is.
var (
	// ErrConflict means that a key or a stream has changed since it was read. Nothing was written.
	ErrConflict = errors.New("conflict")
	// ErrLockLost means that a lock is no longer held, or that its lease may end at any moment.
	ErrLockLost = errors.New("lock lost")
	// ErrLockTimeout means that a lock did not become free in time.
	ErrLockTimeout = errors.New("lock timeout")
	// ErrSagaFailed means that a saga was compensated or terminated. The message is the reason.
	ErrSagaFailed = errors.New("saga failed")
	// ErrCallFailed means that a call got a status other than 2xx. The error has that status and the body.
	ErrCallFailed = errors.New("call failed")
	// ErrRejected is a business refusal, as made by [Reject].
	ErrRejected = errors.New("rejected")
	// ErrWorkflowEnded means that an instance has ended, and has not handled the signal or the update.
	ErrWorkflowEnded = errors.New("workflow ended")
)

const (
	codeStateSave        = "ERR_STATE_SAVE"
	codeStateDelete      = "ERR_STATE_DELETE"
	codeStateTransaction = "ERR_STATE_TRANSACTION"
	codeStateFenced      = "ERR_STATE_FENCED"
	codeStreamVersion    = "ERR_STREAM_VERSION"
	codeStreamDuplicate  = "ERR_STREAM_DUPLICATE_ID"
	codeWorkflowEnded    = "ERR_WORKFLOW_ENDED"
	codeWorkflowRejected = "ERR_WORKFLOW_REQUEST_REJECTED"
)

// Error is the type of this package's errors, for errors.As. After an error without a status or with
// a 5xx, a write may or may not have happened.
type Error struct {
	// Code is the runtime's error code, such as "ERR_STATE_STORE_NOT_FOUND", or "".
	Code string
	// Status is the HTTP status, or 0 if there is none.
	Status int
	// Message says what went wrong.
	Message string
	// Body is the body of the response, if there was one.
	Body []byte

	kind, cause error
}

// Error returns the message with the kind, status and code.
func (e *Error) Error() string {
	parts := []string{"outrigger"}
	if e.kind != nil {
		parts = append(parts, e.kind.Error())
	}
	if e.Status != 0 {
		parts = append(parts, strings.TrimSpace(fmt.Sprintf("%d %s", e.Status, e.Code)))
	}
	return strings.Join(append(parts, e.Message), ": ")
}

// Is reports whether the error is of a kind such as [ErrConflict].
func (e *Error) Is(kind error) bool { return e.kind != nil && e.kind == kind }

// Unwrap returns the cause, such as context.DeadlineExceeded.
func (e *Error) Unwrap() error { return e.cause }

// Reject returns a business refusal with the status 422. A transaction that returns it has no effect.
// A saga then compensates, and an event is dropped.
func Reject(message string) error {
	return RejectWithStatus(http.StatusUnprocessableEntity, message)
}

// RejectWithStatus is [Reject] with another 4xx status. Any other status would pass for a success or
// an outage, so it gives an ordinary error.
//
// A refusal with 401, 403, 408, 425, 429 or 431 is not final: a retry runs the handler again.
func RejectWithStatus(status int, message string) error {
	if status < http.StatusBadRequest || status >= http.StatusInternalServerError {
		return errorf("the rejection %q needs a 4xx status, not %d", message, status)
	}
	return &Error{Status: status, Message: message, kind: ErrRejected}
}

// rejectionIn returns the refusal that err stands for, or nil.
func rejectionIn(err error) *Error {
	switch found := details(err); {
	case found.kind == ErrRejected:
		return found
	case found.Message == "" && errors.Is(err, ErrRejected): // the bare sentinel, perhaps wrapped
		return details(Reject(err.Error()))
	}
	return nil
}

// isFinal is false for the refusals that the runtime does not store either, since a retry may succeed.
func (e *Error) isFinal() bool {
	switch e.Status {
	case http.StatusUnauthorized, http.StatusForbidden, http.StatusRequestTimeout, http.StatusTooEarly,
		http.StatusTooManyRequests, http.StatusRequestHeaderFieldsTooLarge:
		return false
	}
	return true
}

// details returns the first Error in err, or an empty one.
func details(err error) *Error {
	found := &Error{}
	errors.As(err, &found)
	return found
}

func errorf(format string, arguments ...any) error {
	cause := fmt.Errorf(format, arguments...)
	return &Error{Message: cause.Error(), cause: cause}
}

// errorOf describes a response that is no success.
func errorOf(response response) *Error {
	// A body of any other form becomes the message.
	body, _ := exactjson.Decode[struct {
		ErrorCode, Message string
		Detail             any // FastAPI has its message here, or a list.
	}](response.body)
	detail, _ := body.Detail.(string)
	err := &Error{
		Code:    body.ErrorCode,
		Status:  response.status,
		Message: cmp.Or(body.Message, detail, fmt.Sprintf("%.500s", response.body), http.StatusText(response.status)),
		Body:    response.body,
	}
	switch err.Code {
	case codeStateFenced:
		err.kind = ErrLockLost
	case codeWorkflowRejected:
		err.kind = ErrRejected
	case codeWorkflowEnded:
		err.kind = ErrWorkflowEnded
	case codeStateSave, codeStateDelete, codeStateTransaction, codeStreamVersion:
		if err.Status == http.StatusConflict {
			err.kind = ErrConflict
		}
	}
	return err
}
