// Package exactjson is encoding/json without its changes to numbers and strings.
package exactjson

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"reflect"
)

// Encode is json.Marshal without the escapes for HTML.
func Encode(value any) (json.RawMessage, error) {
	if value != nil {
		// Only through a pointer does encoding/json find the MarshalJSON of a big.Int. It would write {}.
		pointer := reflect.New(reflect.TypeOf(value))
		pointer.Elem().Set(reflect.ValueOf(value))
		value = pointer.Interface()
	}
	var buffer bytes.Buffer
	encoder := json.NewEncoder(&buffer)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(value)
	return bytes.TrimSpace(buffer.Bytes()), err
}

// Decode is json.Unmarshal, except that a number in an interface becomes a json.Number, which keeps
// all digits. Empty data gives the zero value.
func Decode[T any](data []byte) (T, error) {
	var value, zero T
	if err := DecodeInto(data, &value); err != nil {
		return zero, err
	}
	return value, nil
}

// DecodeInto is [Decode] for a type that is known only at run time. Empty data changes nothing.
func DecodeInto(data []byte, pointer any) error {
	if len(data) == 0 {
		return nil
	}
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	if err := decoder.Decode(pointer); err != nil {
		return err
	}
	if _, err := decoder.Token(); err != io.EOF {
		return errors.New("there is more after the JSON value")
	}
	return nil
}
