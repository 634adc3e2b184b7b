// The values of an app as the protocol has them: strings of JSON.

package workflow

import (
	"encoding/json"
	"fmt"
	"math"
	"math/big"
	"reflect"
	"slices"
	"strings"

	"outrigger.dev/outrigger.git/clients/go/internal/exactjson"
)

const (
	null    = "null"
	noLimit = math.MaxInt
)

// None is the type of an input, a result or a signal that has no value. It is stored as null.
type None = struct{}

func dump(value any, what string, maxBytes int) (string, error) {
	if _, isNone := value.(None); isNone {
		return null, nil
	}
	text, err := exactjson.Encode(value)
	if err != nil {
		return "", fmt.Errorf("%w: %s cannot be stored: %v", ErrInvalidValue, what, err)
	}
	if len(text) > maxBytes {
		return "", fmt.Errorf("%w: %s has %d bytes, and %d are allowed: keep it in a store or a bucket, and pass its key",
			ErrInvalidValue, what, len(text), maxBytes)
	}
	return string(text), nil
}

// asJSON takes text that is no JSON, such as an input that was typed on a command line, for a string.
func asJSON(text string) json.RawMessage {
	if text == "" {
		return json.RawMessage(null)
	}
	if json.Valid([]byte(text)) {
		return json.RawMessage(strings.TrimSpace(text))
	}
	quoted, _ := exactjson.Encode(text) // strings always encode
	return quoted
}

func load[T any](text, what string) (T, error) {
	var zero T
	kind, data := reflect.TypeFor[T](), asJSON(text)
	if kind == reflect.TypeFor[None]() {
		return zero, nil
	}
	// encoding/json would make a missing amount 0.
	isScalar := kind.Kind() <= reflect.Float64 || kind.Kind() == reflect.String
	if isScalar && string(data) == null {
		return zero, fmt.Errorf("%w: %s does not fit its type: null is no %s", ErrInvalidValue, what, kind)
	}
	value, err := exactjson.Decode[T](data)
	if err != nil {
		return zero, fmt.Errorf("%w: %s does not fit its type: %v", ErrInvalidValue, what, err)
	}
	return value, nil
}

func parse(text string) any {
	value, _ := exactjson.Decode[any](asJSON(text)) // It is valid JSON.
	return value
}

// agrees reports whether two inputs are equal, apart from fields that a deploy has added or removed.
func agrees(stored, given any) bool {
	switch stored := stored.(type) {
	case map[string]any:
		given, ok := given.(map[string]any)
		shared := 0
		for name, value := range stored {
			if other, isShared := given[name]; isShared {
				shared++
				ok = ok && agrees(value, other)
			}
		}
		return ok && shared == min(len(stored), len(given))
	case []any:
		given, ok := given.([]any)
		return ok && slices.EqualFunc(stored, given, agrees)
	case json.Number:
		given, ok := given.(json.Number)
		return ok && (stored == given || isSameNumber(stored, given))
	}
	return stored == given
}

// isSameNumber takes 5.0, as another language writes it, for 5.
func isSameNumber(a, b json.Number) bool {
	x, isX := new(big.Rat).SetString(string(a))
	y, isY := new(big.Rat).SetString(string(b))
	return isX && isY && x.Cmp(y) == 0
}
