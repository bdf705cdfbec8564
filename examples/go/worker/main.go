// The worker runs jobs until it receives SIGTERM or SIGINT, and then finishes those that it has claimed.
package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"log"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	pb "example.com/jobs/anvilmqv1"
	"example.com/jobs/broker"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	concurrency = 4
	// defaultGrace limits a shutdown unless ANVILMQ_GRACE is set. It must outlast a restart of the broker.
	defaultGrace = "1h"
	// maxResultBytes keeps a settlement below gRPC's size limit, whose error looks like a transient one.
	maxResultBytes = 16 << 20
)

// handlers has a function for each job name.
var handlers = map[string]func(context.Context, []byte) ([]byte, error){"greet": greet}

// greet is a handler. Its context ends if the job is cancelled, times out or loses its lease.
func greet(ctx context.Context, data []byte) ([]byte, error) {
	var input struct {
		Name    string
		Seconds float64
	}
	if err := json.Unmarshal(data, &input); err != nil {
		return nil, err
	}
	select {
	case <-time.After(time.Duration(input.Seconds * float64(time.Second))):
		return json.Marshal("Hello, " + input.Name)
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

func main() {
	grace, err := time.ParseDuration(cmp.Or(os.Getenv("ANVILMQ_GRACE"), defaultGrace))
	if err != nil {
		log.Fatalf("ANVILMQ_GRACE: %v", err)
	}
	queues := strings.Split(cmp.Or(os.Getenv("ANVILMQ_QUEUES"), "greetings"), ",")
	connection, err := broker.Connect()
	if err != nil {
		log.Fatal(err)
	}
	defer connection.Close()
	stopping, stop := context.WithCancelCause(context.Background())
	go handleSignals(stop, grace)

	client := pb.NewWorkerServiceClient(connection)
	worker := &pb.WorkerIdentity{WorkerId: "go-" + rand.Text()}
	var slots sync.WaitGroup
	for range concurrency {
		slots.Go(func() {
			for stopping.Err() == nil {
				// The poll is short, so that a shutdown need not cancel it. Its ID makes a retry return the same job.
				claim := &pb.ClaimJobsRequest{Worker: worker, Queues: queues, MaxJobs: 1, WaitMs: 2000, ClaimId: rand.Text()}
				claimed, err := retry(stopping, client.ClaimJobs, claim)
				if err != nil && !isTransient(err) {
					stop(err) // The other slots still finish their jobs.
				}
				for _, job := range claimed.GetDeliveries() {
					run(client, job)
				}
			}
		})
	}
	slots.Wait()
	if err := context.Cause(stopping); err != context.Canceled {
		log.Fatal(err)
	}
}

// handleSignals stops the claims at the first signal. It exits at the second one, or when the grace period ends.
func handleSignals(stop context.CancelCauseFunc, grace time.Duration) {
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGTERM, os.Interrupt)
	<-signals
	stop(nil)
	select {
	case <-signals:
	case <-time.After(grace):
	}
	log.Fatal("exiting early, so unsettled jobs will run again when their leases expire")
}

// run calls the handler while renewing the job's lease, and then reports the outcome.
func run(client pb.WorkerServiceClient, job *pb.Delivery) {
	ctx, interrupt := context.WithCancelCause(context.Background())
	defer interrupt(nil)
	go renew(ctx, client, job, interrupt)

	handler, found := handlers[job.Name]
	if !found {
		// Another worker may have the handler, for example during a deployment.
		settle(client, job, &pb.Settlement{
			Outcome: pb.SettleOutcome_SETTLE_OUTCOME_RELEASE, DelayMs: 5000, NoHandler: new(true),
		})
		return
	}
	result, err := handler(ctx, job.Data)
	if len(result) > maxResultBytes {
		err = errors.New("the result is too large")
	}
	if err == nil {
		err = settle(client, job, &pb.Settlement{
			Outcome: pb.SettleOutcome_SETTLE_OUTCOME_COMPLETE, Result: result, ResultContentType: "application/json",
		})
	}
	// An interrupted job is settled too. A cancelled one would otherwise hold its group until its lease expires.
	if err != nil {
		message := strings.ToValidUTF8(err.Error(), "?")
		settle(client, job, &pb.Settlement{Outcome: pb.SettleOutcome_SETTLE_OUTCOME_FAIL, Error: &pb.JobError{Message: message}})
	}
}

// settle reports an outcome, and returns an error if the broker rejects it but the lease is still valid.
// It has no time limit, because the broker renews every lease when it returns from an outage.
func settle(client pb.WorkerServiceClient, job *pb.Delivery, outcome *pb.Settlement) error {
	outcome.JobId = job.JobId
	outcome.LeaseToken = job.LeaseToken
	request := &pb.SettleJobsRequest{Settlements: []*pb.Settlement{outcome}}
	settled, err := retry(context.Background(), client.SettleJobs, request)
	if err != nil {
		log.Printf("job %s was not settled: %v", job.JobId, err)
	}
	for _, rejection := range settled.GetErrors() {
		log.Printf("job %s was not settled: %s", job.JobId, rejection.Message)
		if rejection.Reason != "LEASE_LOST" {
			return errors.New(rejection.Message)
		}
	}
	return nil
}

// renew extends the lease three times per lease period, and interrupts the handler when the broker says so.
func renew(ctx context.Context, client pb.WorkerServiceClient, job *pb.Delivery, interrupt context.CancelCauseFunc) {
	request := &pb.RenewLeasesRequest{Leases: []*pb.Lease{{JobId: job.JobId, LeaseToken: job.LeaseToken}}}
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Duration(job.LeaseMs) * time.Millisecond / 3):
		}
		if renewed, err := retry(ctx, client.RenewLeases, request); err != nil {
			interrupt(err)
		} else if len(renewed.Interrupts) > 0 {
			interrupt(errors.New(renewed.Interrupts[0].Cause.String()))
		}
	}
}

// retry repeats a call after transient errors until the context ends. It never cancels a call in progress.
func retry[Request, Response any](
	ctx context.Context, call func(context.Context, Request, ...grpc.CallOption) (Response, error), request Request,
) (Response, error) {
	for {
		deadline, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		response, err := call(deadline, request)
		cancel()
		if !isTransient(err) || ctx.Err() != nil {
			return response, err
		}
		log.Printf("retrying after %v", err)
		time.Sleep(250 * time.Millisecond)
	}
}

func isTransient(err error) bool {
	switch status.Code(err) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.ResourceExhausted, codes.Canceled, codes.Unknown:
		return true
	case codes.Internal:
		// A proxy causes this when it loses the broker during a response. The broker's own errors have details.
		return len(status.Convert(err).Details()) == 0
	}
	return false
}
