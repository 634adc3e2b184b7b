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

// alwaysGoString is for Postmark, which sends an empty body in place of anything that is not a string literal of Go.
func alwaysGoString(data []byte) ([]byte, error) {
	var body string
	if json.Unmarshal(data, &body) != nil {
		body = string(data)
	}
	return strconv.AppendQuote(nil, body), nil
}
