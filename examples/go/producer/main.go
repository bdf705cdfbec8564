// The producer adds one job and prints its ID: producer NAME SECONDS
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"time"

	pb "example.com/jobs/anvilmqv1"
	"example.com/jobs/broker"
	"google.golang.org/protobuf/proto"
)

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: producer NAME SECONDS")
	}
	data, err := json.Marshal(map[string]any{"name": os.Args[1], "seconds": json.Number(os.Args[2])})
	if err != nil {
		log.Fatal(err)
	}
	connection, err := broker.Connect()
	if err != nil {
		log.Fatal(err)
	}
	defer connection.Close()

	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	added, err := pb.NewJobServiceClient(connection).AddJob(ctx, &pb.AddJobRequest{Job: &pb.JobSpec{
		Queue: "greetings",
		Name:  "greet",
		Data:  data,
		// The key makes it safe to repeat the call after an error.
		IdempotencyKey: "greet-" + os.Args[1],
		Policy:         &pb.JobPolicy{MaxAttempts: proto.Int32(3)},
	}})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(added.JobId)
}
