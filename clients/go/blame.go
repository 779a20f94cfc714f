package ringway

import (
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"ringway/internal/wire"
)

// aboutMessage names the message of a batch that has caused a refusal.
func aboutMessage(err error, index int, batch []Message) error {
	if len(batch) == 1 || !refusedWith(err, ErrInvalidOption, ErrTooLarge) {
		return err
	}
	return about(err, "the message with the index %d", index)
}

// blameMessage looks for the message for which the server has refused a batch. The server does not
// name it, and checking each message in advance would slow all puts down.
func blameMessage(err error, batch []Message) error {
	for i := 0; refusedWith(err, ErrInvalidOption) && i < len(batch); i++ {
		if hasInvalidAttribute(batch[i].attributes) {
			return aboutMessage(err, i, batch)
		}
	}
	return err
}

func hasInvalidAttribute(attributes []byte) bool {
	seen := map[wire.Tag]bool{}
	for tag, value := range wire.Attributes(attributes) {
		invalid := seen[tag]
		switch number := wire.NewReader(value).U64(); tag {
		case wire.TagDelay, wire.TagTTL:
			invalid = invalid || number > delayMSMax
		case wire.TagTime:
			invalid = invalid || number > timeMSMax
		case wire.TagHeader:
			name, text, _ := wire.CutHeader(value)
			invalid = isInvalidHeader(string(name), string(text))
		}
		if seen[tag] = true; invalid {
			return true
		}
	}
	return seen[wire.TagDelay] && seen[wire.TagTime]
}

func isInvalidHeader(name, value string) bool {
	switch name {
	case headerID, headerTenant:
		return value == "" || len(value) > nameBytesMax || !utf8.ValidString(value) ||
			strings.ContainsFunc(value, unicode.IsControl)
	case headerAttempts:
		attempts, err := strconv.ParseUint(value, 10, 32)
		return err != nil || attempts == 0
	}
	return !utf8.ValidString(name)
}
