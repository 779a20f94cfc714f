package ringway

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"ringway/internal/wire"
)

var (
	// ErrClosed is returned after [Client.Close], and by a closed [Subscription].
	ErrClosed = errors.New("ringway: closed")
	// ErrUnavailable says that no server could be reached. The error also wraps the last cause.
	// A wrong token or certificate is another error, since waiting does not help. If a context ends
	// while the client has no connection, the error matches that of the context as well.
	ErrUnavailable = errors.New("ringway: no server is available")
	// ErrOutcomeUnknown marks the error of a request that the server may have carried out, and
	// that is not safe to repeat. An example is a put whose connection ended before the reply.
	ErrOutcomeUnknown = errors.New("ringway: the request may have been carried out")
	// ErrUnheard says that no queue is bound to the name of a publish, so nothing was stored.
	ErrUnheard = errors.New("ringway: no queue is bound to the name")
	// ErrPublishRefused says that bound queues have refused a publish, for example because they are
	// full. The other ones have stored it, and would store a repeat again.
	ErrPublishRefused = errors.New("ringway: bound queues have refused the publish")
	// ErrMoveRefused says that dead letters of a redrive had to stay, for example because their
	// queue is full. The other ones have moved.
	ErrMoveRefused = errors.New("ringway: messages had to stay where they were")
	// ErrProtocol says that the peer is no Ringway server, or has broken the protocol.
	ErrProtocol = wire.ErrMalformed
)

// Code is the reason for a refusal. Compare errors with [errors.Is], or get the code with
// [errors.As]. The client also uses codes for arguments that the server would refuse.
type Code uint16

// The codes of docs/protocol.md. A later server may have more.
const (
	ErrMalformed          Code = 1
	ErrFrameTooLarge      Code = 2
	ErrUnsupportedVersion Code = 3
	ErrNotGreeted         Code = 4
	ErrUnauthorized       Code = 5
	ErrUnknownKind        Code = 6
	ErrTooSlow            Code = 7
	ErrTooManyConnections Code = 8
	ErrNoSuchQueue        Code = 16
	ErrConflict           Code = 17
	ErrInvalidName        Code = 18
	ErrInvalidOption      Code = 19
	ErrQueueFull          Code = 20
	ErrTooLarge           Code = 21
	ErrUnsupported        Code = 22
	ErrDraining           Code = 23
	ErrTooManyWaits       Code = 24
	ErrResourceExhausted  Code = 25
	ErrNoSuchGroup        Code = 26
	ErrNoSuchLease        Code = 27
	ErrStale              Code = 28
	ErrOtherShard         Code = 29
	ErrPaused             Code = 30
	ErrQuotaExceeded      Code = 31
	ErrOutOfWindow        Code = 32
	ErrNoSuchBlob         Code = 33
	ErrOverloaded         Code = 34
	ErrForbidden          Code = 35
	ErrNoSuchInstance     Code = 36
	ErrNoSuchJob          Code = 37
	ErrNoSuchSchedule     Code = 38
)

var codeNames = [...]string{
	1: "Malformed", "FrameTooLarge", "UnsupportedVersion", "NotGreeted", "Unauthorized",
	"UnknownKind", "TooSlow", "TooManyConnections",
	16: "NoSuchQueue", "Conflict", "InvalidName", "InvalidOption", "QueueFull", "TooLarge",
	"Unsupported", "Draining", "TooManyWaits", "ResourceExhausted", "NoSuchGroup", "NoSuchLease",
	"Stale", "OtherShard", "Paused", "QuotaExceeded", "OutOfWindow", "NoSuchBlob", "Overloaded",
	"Forbidden", "NoSuchInstance", "NoSuchJob", "NoSuchSchedule",
}

// Error returns the name of the code in the protocol, such as "QueueFull".
func (c Code) Error() string {
	if int(c) < len(codeNames) && codeNames[c] != "" {
		return codeNames[c]
	}
	return fmt.Sprintf("code %d", uint16(c))
}

// RetryAfter returns the pause after which the request may succeed, or 0 if waiting does not help.
func (c Code) RetryAfter() time.Duration {
	switch c {
	case ErrQueueFull, ErrQuotaExceeded:
		return 100 * time.Millisecond
	case ErrTooManyConnections, ErrDraining, ErrResourceExhausted, ErrPaused, ErrOverloaded:
		return time.Second
	}
	return 0
}

// RefusedError is the refusal of a request, which therefore had no effect.
type RefusedError struct {
	Code Code
	// Reason is a sentence for people. It can change between versions.
	Reason string
}

// Error returns the code and the reason.
func (e *RefusedError) Error() string { return "ringway: " + e.Code.Error() + ": " + e.Reason }

// Unwrap returns the code.
func (e *RefusedError) Unwrap() error { return e.Code }

func refusal(code Code, format string, arguments ...any) error {
	return &RefusedError{code, fmt.Sprintf(format, arguments...)}
}

// about puts a subject in front of the reason of a refusal. Other errors stay as they are.
func about(err error, format string, arguments ...any) error {
	if refused, ok := err.(*RefusedError); ok {
		return refusal(refused.Code, "%s: %s", fmt.Sprintf(format, arguments...), refused.Reason)
	}
	return err
}

// lostError says that a request has got no reply, because its connection or its context has ended.
type lostError struct {
	cause error
	// sent is false if the server cannot have carried the request out.
	sent bool
}

func (e *lostError) Error() string { return e.cause.Error() }
func (e *lostError) Unwrap() error { return e.cause }

func asLost(err error) *lostError {
	lost, _ := err.(*lostError)
	return lost
}

func outcomeUnknown(cause error) error { return fmt.Errorf("%w: %w", ErrOutcomeUnknown, cause) }

func isOutcomeUnknown(err error) bool { return errors.Is(err, ErrOutcomeUnknown) }

// refusedWith returns true if err is the refusal of a request with one of the codes. Unlike
// [errors.Is], it ignores the goodbyes and the earlier attempts that an error may wrap.
func refusedWith(err error, codes ...Code) bool {
	refused, ok := err.(*RefusedError)
	for _, code := range codes {
		if ok && refused.Code == code {
			return true
		}
	}
	return false
}

// connectError returns the error of a failed attempt to connect.
func (c *Client) connectError(cause error) error {
	cause = fmt.Errorf("connecting to %s: %w", strings.Join(c.config.seeds, ","), cause)
	var certificate *tls.CertificateVerificationError
	switch {
	case errors.Is(cause, ErrUnauthorized):
		return fmt.Errorf("ringway: the server refuses the token: %w", cause)
	case errors.As(cause, &certificate):
		return fmt.Errorf("ringway: the server is not trusted (see WithCA): %w", cause)
	case isWrongSetting(cause):
		return fmt.Errorf("ringway: the address or the settings of TLS are wrong: %w", cause)
	}
	return fmt.Errorf("%w: %w", ErrUnavailable, cause)
}

// isWrongSetting returns true if connecting again cannot help.
func isWrongSetting(err error) bool {
	var certificate *tls.CertificateVerificationError
	var plain tls.RecordHeaderError
	var operation *net.OpError
	return errors.Is(err, ErrUnauthorized) || errors.Is(err, ErrUnsupportedVersion) ||
		errors.Is(err, ErrProtocol) || errors.As(err, &certificate) || errors.As(err, &plain) ||
		errors.As(err, &operation) && operation.Op == "remote error" // an alert of TLS
}
