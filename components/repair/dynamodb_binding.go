// The binding for DynamoDB.

package repair

import (
	"context"

	"github.com/aws/aws-sdk-go-v2/feature/dynamodb/attributevalue"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/dapr/components-contrib/bindings"
	clients "github.com/dapr/components-contrib/common/aws"
	"github.com/dapr/kit/logger"
	"google.golang.org/grpc/codes"

	"outrigger.dev/outrigger.git/components/protocol"
)

type dynamoBinding struct{ bindings.OutputBinding }

func newDynamoBinding(binding bindings.OutputBinding, _ logger.Logger) bindings.OutputBinding {
	return dynamoBinding{binding}
}

// Invoke keeps the digits of numbers. DynamoDB holds 38, but the component rounds to doubles.
func (d dynamoBinding) Invoke(ctx context.Context, request *bindings.InvokeRequest) (*bindings.InvokeResponse, error) {
	var members map[string]any
	if !decodeKeepingNumbers(request.Data, &members) {
		return nil, protocol.Refuse(codes.InvalidArgument, "an item must be a JSON object")
	}
	item, err := attributevalue.MarshalMap(members)
	if err != nil {
		return nil, err
	}
	client := *private[clients.DynamoDBClient](d.OutputBinding, "dynamodbClient")
	_, err = client.PutItem(ctx, &dynamodb.PutItemInput{TableName: private[string](d.OutputBinding, "table"), Item: item})
	return nil, err
}
