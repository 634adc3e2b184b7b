// Package payments is the client of another module, whose source the static check does not read.
package payments

import "context"

type Client struct{}

type Reply struct{ Err error }

func Charge(context.Context, int) error { return nil }

func (Client) Refund(context.Context, int) Reply { return Reply{} }

func WithAccount(ctx context.Context, _ string) (context.Context, error) { return ctx, nil }

func AccountOf(context.Context) string { return "" }

func Validate(int) error { return nil }
