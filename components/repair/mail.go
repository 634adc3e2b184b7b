// SMTP and Postmark.

package repair

import (
	"context"
	"encoding/json"
	"strconv"

	"github.com/dapr/components-contrib/bindings"
	"github.com/dapr/components-contrib/bindings/smtp"
	"github.com/dapr/kit/logger"
)

type mailer struct{ *smtp.Mailer }

func newMailer(binding bindings.OutputBinding, _ logger.Logger) bindings.OutputBinding {
	return ruledBinding{mailer{binding.(*smtp.Mailer)}, asGoString}
}

// Invoke works on a copy. The component writes a request's recipients into its settings, so they would get later mails.
func (m mailer) Invoke(ctx context.Context, request *bindings.InvokeRequest) (*bindings.InvokeResponse, error) {
	copied := *m.Mailer
	return copied.Invoke(ctx, request)
}

type postmark struct{ bindings.OutputBinding }

func newPostmark(binding bindings.OutputBinding, _ logger.Logger) bindings.OutputBinding {
	return postmark{binding}
}

// Invoke quotes the body. The component sends an empty one in place of anything that is not a string literal of Go.
func (p postmark) Invoke(ctx context.Context, request *bindings.InvokeRequest) (*bindings.InvokeResponse, error) {
	var body string
	if json.Unmarshal(request.Data, &body) != nil {
		body = string(request.Data)
	}
	request.Data = strconv.AppendQuote(nil, body)
	return p.OutputBinding.Invoke(ctx, request)
}
