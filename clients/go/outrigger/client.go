// Package outrigger is the Go client of the Outrigger runtime: state, transactions that happen once,
// events, calls, locks, streams and sagas. [App] serves handlers with net/http.
//
// Values travel as JSON. A number that is decoded into an interface becomes a json.Number, so it keeps
// all digits. An operation that returns a value of your type is a function, such as [Get], because
// methods cannot have type parameters.
//
// Workflows in code are in the package workflow.
package outrigger

import (
	"cmp"
	"net"
	"net/http"
	"os"
	"strings"
	"time"
)

const (
	loopback       = "127.0.0.1"
	defaultPort    = "3500"
	defaultTimeout = time.Minute

	maxIdleConnections    = 128
	idleConnectionTimeout = 30 * time.Second
)

// Config configures a [Client]. Every field is optional.
type Config struct {
	// Endpoint is the runtime's URL. The default is DAPR_HTTP_ENDPOINT, or else DAPR_HTTP_PORT (3500)
	// on this machine.
	Endpoint string
	// APIToken is the runtime's token. The default is DAPR_API_TOKEN.
	APIToken string
	// StateStore, PubSub and LockStore name components. The defaults are "statestore", "pubsub" and
	// "lockstore".
	StateStore, PubSub, LockStore string
	// Timeout limits a request or a wait whose context has no deadline. The default is a minute.
	Timeout time.Duration
	// SkipOutbox gives a store's outbox only the events of [Tx.Publish], and none for [Tx.Put].
	SkipOutbox bool
}

// Client talks to one runtime. It is safe for concurrent use, and keeps its connections alive.
type Client struct {
	config Config
	// A bare transport follows no redirects, which would take the API token elsewhere.
	transport *http.Transport
}

// NewClient returns a client. It does not connect before its first request, and it ignores the
// proxy variables of the environment.
func NewClient(config Config) *Client {
	local := net.JoinHostPort(loopback, cmp.Or(os.Getenv("DAPR_HTTP_PORT"), defaultPort))
	config.Endpoint = strings.TrimRight(cmp.Or(config.Endpoint, os.Getenv("DAPR_HTTP_ENDPOINT"), local), "/")
	if !strings.Contains(config.Endpoint, "://") {
		config.Endpoint = "http://" + config.Endpoint
	}
	config.APIToken = cmp.Or(config.APIToken, os.Getenv("DAPR_API_TOKEN"))
	config.StateStore = cmp.Or(config.StateStore, "statestore")
	config.PubSub = cmp.Or(config.PubSub, "pubsub")
	config.LockStore = cmp.Or(config.LockStore, "lockstore")
	config.Timeout = cmp.Or(config.Timeout, defaultTimeout)
	return &Client{config, &http.Transport{
		MaxIdleConnsPerHost: maxIdleConnections,
		IdleConnTimeout:     idleConnectionTimeout,
	}}
}

// Close closes the idle connections.
func (c *Client) Close() {
	c.transport.CloseIdleConnections()
}
