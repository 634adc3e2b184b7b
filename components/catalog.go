// Code generated from catalog.tsv by "go generate". DO NOT EDIT.

package main

import (
	bindings_aws_dynamodb "github.com/dapr/components-contrib/bindings/aws/dynamodb"
	bindings_aws_s3 "github.com/dapr/components-contrib/bindings/aws/s3"
	bindings_aws_ses "github.com/dapr/components-contrib/bindings/aws/ses"
	bindings_aws_sns "github.com/dapr/components-contrib/bindings/aws/sns"
	bindings_aws_sqs "github.com/dapr/components-contrib/bindings/aws/sqs"
	bindings_azure_blobstorage "github.com/dapr/components-contrib/bindings/azure/blobstorage"
	bindings_azure_cosmosdb "github.com/dapr/components-contrib/bindings/azure/cosmosdb"
	bindings_azure_eventhubs "github.com/dapr/components-contrib/bindings/azure/eventhubs"
	bindings_azure_servicebusqueues "github.com/dapr/components-contrib/bindings/azure/servicebusqueues"
	bindings_azure_signalr "github.com/dapr/components-contrib/bindings/azure/signalr"
	bindings_azure_storagequeues "github.com/dapr/components-contrib/bindings/azure/storagequeues"
	bindings_graphql "github.com/dapr/components-contrib/bindings/graphql"
	bindings_influx "github.com/dapr/components-contrib/bindings/influx"
	bindings_mqtt3 "github.com/dapr/components-contrib/bindings/mqtt3"
	bindings_mysql "github.com/dapr/components-contrib/bindings/mysql"
	bindings_postmark "github.com/dapr/components-contrib/bindings/postmark"
	bindings_smtp "github.com/dapr/components-contrib/bindings/smtp"
	bindings_twilio_sendgrid "github.com/dapr/components-contrib/bindings/twilio/sendgrid"
	bindings_twilio_sms "github.com/dapr/components-contrib/bindings/twilio/sms"
	pubsub_aws_snssqs "github.com/dapr/components-contrib/pubsub/aws/snssqs"
	pubsub_azure_eventhubs "github.com/dapr/components-contrib/pubsub/azure/eventhubs"
	pubsub_azure_servicebus_queues "github.com/dapr/components-contrib/pubsub/azure/servicebus/queues"
	pubsub_azure_servicebus_topics "github.com/dapr/components-contrib/pubsub/azure/servicebus/topics"
	pubsub_mqtt3 "github.com/dapr/components-contrib/pubsub/mqtt3"
	secretstores_aws_parameterstore "github.com/dapr/components-contrib/secretstores/aws/parameterstore"
	secretstores_aws_secretmanager "github.com/dapr/components-contrib/secretstores/aws/secretmanager"
	secretstores_azure_keyvault "github.com/dapr/components-contrib/secretstores/azure/keyvault"
	state_aws_dynamodb "github.com/dapr/components-contrib/state/aws/dynamodb"
	state_azure_blobstorage_v1 "github.com/dapr/components-contrib/state/azure/blobstorage/v1"
	state_azure_blobstorage_v2 "github.com/dapr/components-contrib/state/azure/blobstorage/v2"
	state_azure_cosmosdb "github.com/dapr/components-contrib/state/azure/cosmosdb"
	state_azure_tablestorage "github.com/dapr/components-contrib/state/azure/tablestorage"
	state_mongodb "github.com/dapr/components-contrib/state/mongodb"
	state_mysql "github.com/dapr/components-contrib/state/mysql"
	state_sqlserver "github.com/dapr/components-contrib/state/sqlserver"
	state_sqlserver_v2 "github.com/dapr/components-contrib/state/sqlserver/v2"

	"outrigger.dev/outrigger.git/components/protocol"
	"outrigger.dev/outrigger.git/components/repair"
)

var catalog = []protocol.Type{
	{Names: []string{"bindings.aws.dynamodb"}, Version: "v1", New: repair.Of("bindings/aws/dynamodb", bindings_aws_dynamodb.NewDynamoDB)},
	{Names: []string{"bindings.aws.s3"}, Version: "v1", New: repair.Of("bindings/aws/s3", bindings_aws_s3.NewAWSS3)},
	{Names: []string{"bindings.aws.ses"}, Version: "v1", New: repair.Of("bindings/aws/ses", bindings_aws_ses.NewAWSSES)},
	{Names: []string{"bindings.aws.sns"}, Version: "v1", New: repair.Of("bindings/aws/sns", bindings_aws_sns.NewAWSSNS)},
	{Names: []string{"bindings.aws.sqs"}, Version: "v1", New: repair.Of("bindings/aws/sqs", bindings_aws_sqs.NewAWSSQS)},
	{Names: []string{"bindings.azure.blobstorage"}, Version: "v1", New: repair.Of("bindings/azure/blobstorage", bindings_azure_blobstorage.NewAzureBlobStorage)},
	{Names: []string{"bindings.azure.cosmosdb"}, Version: "v1", New: repair.Of("bindings/azure/cosmosdb", bindings_azure_cosmosdb.NewCosmosDB)},
	{Names: []string{"bindings.azure.eventhubs"}, Version: "v1", New: repair.Of("bindings/azure/eventhubs", bindings_azure_eventhubs.NewAzureEventHubs)},
	{Names: []string{"bindings.azure.servicebus.queues", "bindings.azure.servicebusqueues"}, Version: "v1", New: repair.Of("bindings/azure/servicebusqueues", bindings_azure_servicebusqueues.NewAzureServiceBusQueues)},
	{Names: []string{"bindings.azure.signalr"}, Version: "v1", New: repair.Of("bindings/azure/signalr", bindings_azure_signalr.NewSignalR)},
	{Names: []string{"bindings.azure.storagequeues"}, Version: "v1", New: repair.Of("bindings/azure/storagequeues", bindings_azure_storagequeues.NewAzureStorageQueues)},
	{Names: []string{"bindings.graphql"}, Version: "v1", New: repair.Of("bindings/graphql", bindings_graphql.NewGraphQL)},
	{Names: []string{"bindings.influx"}, Version: "v1", New: repair.Of("bindings/influx", bindings_influx.NewInflux)},
	{Names: []string{"bindings.mqtt3", "bindings.mqtt"}, Version: "v1", New: repair.Of("bindings/mqtt3", bindings_mqtt3.NewMQTT)},
	{Names: []string{"bindings.mysql"}, Version: "v1", New: repair.Of("bindings/mysql", bindings_mysql.NewMysql)},
	{Names: []string{"bindings.postmark"}, Version: "v1", New: repair.Of("bindings/postmark", bindings_postmark.NewPostmark)},
	{Names: []string{"bindings.smtp"}, Version: "v1", New: repair.Of("bindings/smtp", bindings_smtp.NewSMTP)},
	{Names: []string{"bindings.twilio.sendgrid"}, Version: "v1", New: repair.Of("bindings/twilio/sendgrid", bindings_twilio_sendgrid.NewSendGrid)},
	{Names: []string{"bindings.twilio.sms"}, Version: "v1", New: repair.Of("bindings/twilio/sms", bindings_twilio_sms.NewSMS)},
	{Names: []string{"pubsub.aws.snssqs", "pubsub.snssqs"}, Version: "v1", New: repair.Of("pubsub/aws/snssqs", pubsub_aws_snssqs.NewSnsSqs)},
	{Names: []string{"pubsub.azure.eventhubs"}, Version: "v1", New: repair.Of("pubsub/azure/eventhubs", pubsub_azure_eventhubs.NewAzureEventHubs)},
	{Names: []string{"pubsub.azure.servicebus.queues", "pubsub.azure.servicebusqueues"}, Version: "v1", New: repair.Of("pubsub/azure/servicebus/queues", pubsub_azure_servicebus_queues.NewAzureServiceBusQueues)},
	{Names: []string{"pubsub.azure.servicebus.topics", "pubsub.azure.servicebus"}, Version: "v1", New: repair.Of("pubsub/azure/servicebus/topics", pubsub_azure_servicebus_topics.NewAzureServiceBusTopics)},
	{Names: []string{"pubsub.mqtt3", "pubsub.mqtt"}, Version: "v1", New: repair.Of("pubsub/mqtt3", pubsub_mqtt3.NewMQTTPubSub)},
	{Names: []string{"secretstores.aws.parameterstore"}, Version: "v1", New: repair.Of("secretstores/aws/parameterstore", secretstores_aws_parameterstore.NewParameterStore)},
	{Names: []string{"secretstores.aws.secretmanager"}, Version: "v1", New: repair.Of("secretstores/aws/secretmanager", secretstores_aws_secretmanager.NewSecretManager)},
	{Names: []string{"secretstores.azure.keyvault"}, Version: "v1", New: repair.Of("secretstores/azure/keyvault", secretstores_azure_keyvault.NewAzureKeyvaultSecretStore)},
	{Names: []string{"state.aws.dynamodb"}, Version: "v1", New: repair.Of("state/aws/dynamodb", state_aws_dynamodb.NewDynamoDBStateStore)},
	{Names: []string{"state.azure.blobstorage"}, Version: "v1", New: repair.Of("state/azure/blobstorage/v1", state_azure_blobstorage_v1.NewAzureBlobStorageStore)},
	{Names: []string{"state.azure.blobstorage"}, Version: "v2", New: repair.Of("state/azure/blobstorage/v2", state_azure_blobstorage_v2.NewAzureBlobStorageStore)},
	{Names: []string{"state.azure.cosmosdb"}, Version: "v1", New: repair.Of("state/azure/cosmosdb", state_azure_cosmosdb.NewCosmosDBStateStore)},
	{Names: []string{"state.azure.tablestorage"}, Version: "v1", New: repair.Of("state/azure/tablestorage", state_azure_tablestorage.NewAzureTablesStateStore)},
	{Names: []string{"state.mongodb"}, Version: "v1", New: repair.Of("state/mongodb", state_mongodb.NewMongoDB)},
	{Names: []string{"state.mysql"}, Version: "v1", New: repair.Of("state/mysql", state_mysql.NewMySQLStateStore)},
	{Names: []string{"state.sqlserver"}, Version: "v1", New: repair.Of("state/sqlserver", state_sqlserver.New)},
	{Names: []string{"state.sqlserver"}, Version: "v2", New: repair.Of("state/sqlserver/v2", state_sqlserver_v2.New)},
}
