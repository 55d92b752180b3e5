// Uses Amazon's SDK for Go, which speaks the query protocol and checks the MD5 sum of each body.
package main

import (
	"fmt"
	"os"

	"github.com/aws/aws-sdk-go/aws"
	"github.com/aws/aws-sdk-go/aws/awserr"
	"github.com/aws/aws-sdk-go/aws/session"
	"github.com/aws/aws-sdk-go/service/sqs"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	client := sqs.New(must(session.NewSession(aws.NewConfig().WithEndpoint(os.Getenv("AWS_ENDPOINT_URL")))))
	name := aws.String("go")
	_, err := client.GetQueueUrl(&sqs.GetQueueUrlInput{QueueName: name})
	fmt.Println(err.(awserr.Error).Code())

	url := must(client.CreateQueue(&sqs.CreateQueueInput{QueueName: name})).QueueUrl
	must(client.SendMessage(&sqs.SendMessageInput{QueueUrl: url, MessageBody: aws.String("<ä>\r\n&")}))
	entries := []*sqs.SendMessageBatchRequestEntry{{Id: name, MessageBody: aws.String("batch")}}
	must(client.SendMessageBatch(&sqs.SendMessageBatchInput{QueueUrl: url, Entries: entries}))

	got := must(client.ReceiveMessage(&sqs.ReceiveMessageInput{QueueUrl: url, MaxNumberOfMessages: aws.Int64(10)}))
	for _, message := range got.Messages {
		fmt.Printf("%q\n", *message.Body)
		must(client.DeleteMessage(&sqs.DeleteMessageInput{QueueUrl: url, ReceiptHandle: message.ReceiptHandle}))
	}
}
