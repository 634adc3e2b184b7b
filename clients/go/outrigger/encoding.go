package outrigger

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"strconv"
	"time"
	"unicode/utf8"

	"outrigger.dev/outrigger.git/clients/go/internal/exactjson"
)

func encode(value any) (json.RawMessage, error) {
	data, err := exactjson.Encode(value)
	if err != nil {
		return nil, errorf("cannot encode %T: %w", value, err)
	}
	return data, nil
}

func decode[T any](data []byte, what string) (T, error) {
	value, err := exactjson.Decode[T](data)
	if err != nil {
		return value, errorf("cannot decode %s: %w", what, err)
	}
	return value, nil
}

// checkName refuses a key, id or name that would lose its identity. The runtime takes an empty one
// for none, and encoding/json replaces all invalid UTF-8 with the same character.
func checkName(what, name string) error {
	if name == "" || !utf8.ValidString(name) {
		return errorf("%s must be UTF-8 and not empty, but is %q", what, name)
	}
	return nil
}

func seconds(duration time.Duration) string {
	return strconv.FormatFloat(duration.Seconds(), 'f', 3, 64)
}

func digest(text string) string {
	sum := sha256.Sum256([]byte(text))
	return hex.EncodeToString(sum[:])
}

// identity makes one short id of parts that may have any length and any characters.
func identity(parts ...string) string {
	list, _ := exactjson.Encode(parts) // strings always encode
	return digest(string(list))
}
