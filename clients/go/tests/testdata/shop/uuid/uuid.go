// Package uuid stands in for the module of that name, so that the test downloads nothing.
package uuid

func NewString() string { return "" }

func Validate(string) error { return nil }
