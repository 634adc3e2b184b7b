// The binding for Blob Storage.

package repair

import (
	"context"
	"net/http"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore/policy"
	"github.com/Azure/azure-sdk-for-go/sdk/azcore/runtime"
	"github.com/dapr/components-contrib/bindings"
	"github.com/dapr/kit/logger"
)

type blobBinding struct{ bindings.OutputBinding }

func newBlobBinding(binding bindings.OutputBinding, _ logger.Logger) bindings.OutputBinding {
	return ruledBinding{blobBinding{binding}, asGoString}
}

// Invoke gives a list the marker of the next page. The component returns that of the request, so the first page looks like the last.
func (b blobBinding) Invoke(ctx context.Context, request *bindings.InvokeRequest) (*bindings.InvokeResponse, error) {
	if request.Operation != bindings.ListOperation {
		return b.OutputBinding.Invoke(ctx, request)
	}
	var lastPage *http.Response
	response, err := b.OutputBinding.Invoke(policy.WithCaptureResponse(ctx, &lastPage), request)
	if err != nil {
		return nil, err
	}
	var page struct{ NextMarker string }
	if err := runtime.UnmarshalAsXML(lastPage, &page); err != nil {
		return nil, err
	}
	response.Metadata["marker"] = page.NextMarker
	return response, nil
}
