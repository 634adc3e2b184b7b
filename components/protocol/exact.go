// Decoding JSON without damage.

package protocol

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"
)

const (
	// MongoDB and MySQL allow 100 levels, and stores wrap the value in a few of their own.
	depthMax = 90
	// Up to here, a float64 holds every integer.
	floatIntegerMax = 1 << 53
)

var (
	errTooDeep  = errors.New("the value is nested too deeply")
	errUnicode  = errors.New("a string is not valid Unicode")
	errRejected = errors.New("the store cannot hold a part of the value")
)

// DecodeExactly decodes JSON as Dapr does, with numbers as float64, except that large integers become int64. It fails if
// that would change a number or a string, or if accept, which may be nil, rejects a decoded part.
func DecodeExactly(data []byte, accept func(part any) bool) (any, error) {
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	var decoded any
	if err := decoder.Decode(&decoded); err != nil {
		return nil, err
	}
	// The decoder replaces half a surrogate pair, like an invalid byte, by U+FFFD.
	mayBeReplaced := !utf8.Valid(data) || bytes.Contains(data, []byte(`\ud`)) || bytes.Contains(data, []byte(`\uD`))
	return converter{accept, mayBeReplaced}.convert(decoded, 0)
}

type converter struct {
	accept        func(part any) bool
	mayBeReplaced bool
}

func (c converter) convert(part any, depth int) (_ any, err error) {
	if depth > depthMax {
		return nil, errTooDeep
	}
	switch typed := part.(type) {
	case json.Number:
		if part, err = number(typed); err != nil {
			return nil, err
		}
	case string:
		if c.mayBeReplaced && strings.ContainsRune(typed, utf8.RuneError) {
			return nil, errUnicode
		}
	case []any:
		for i, element := range typed {
			if typed[i], err = c.convert(element, depth+1); err != nil {
				return nil, err
			}
		}
	case map[string]any:
		for name, member := range typed {
			if _, err = c.convert(name, depth); err != nil {
				return nil, err
			}
			if typed[name], err = c.convert(member, depth+1); err != nil {
				return nil, err
			}
		}
	}
	if c.accept != nil && !c.accept(part) {
		return nil, errRejected
	}
	return part, nil
}

func number(written json.Number) (any, error) {
	if integer, err := written.Int64(); err == nil && (integer > floatIntegerMax || integer < -floatIntegerMax) {
		return integer, nil
	}
	float, err := written.Float64()
	if err != nil || !SameDigits(strconv.FormatFloat(float, 'e', -1, 64), string(written)) {
		return nil, fmt.Errorf("the number %.40s would be rounded", written)
	}
	return float, nil
}

// SameDigits reports whether two numbers have the same significant digits, whatever their notation.
func SameDigits(a, b string) bool {
	return digits(a) == digits(b)
}

// digits returns the significant digits of a number.
func digits(number string) string {
	mantissa, _, _ := strings.Cut(strings.ToLower(number), "e")
	return strings.Trim(strings.Replace(mantissa, ".", "", 1), "-0")
}
