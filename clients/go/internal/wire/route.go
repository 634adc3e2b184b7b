// Package wire has the routes and messages of the runtime's HTTP API.
package wire

import (
	"net/url"
	"strings"
)

// Route is a method with an escaped path.
type Route struct {
	Method, Path string
}

// Escape makes one path segment of any text.
func Escape(text string) string {
	if text == "." || text == ".." {
		return strings.Repeat("%2E", len(text))
	}
	return withoutPlus(url.QueryEscape(text))
}

// Query returns the query of a URL with its "?", or "" if there are no values.
func Query(values url.Values) string {
	if len(values) == 0 {
		return ""
	}
	return "?" + withoutPlus(values.Encode())
}

// withoutPlus spells a space in the way that means a space in every part of a URL.
func withoutPlus(escaped string) string {
	return strings.ReplaceAll(escaped, "+", "%20")
}
