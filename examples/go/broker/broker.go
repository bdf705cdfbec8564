// Package broker connects to the broker that the environment names.
package broker

import (
	"cmp"
	"context"
	"os"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
)

// Connect reads ANVILMQ_URL, ANVILMQ_CA_FILE and ANVILMQ_TOKEN_FILE. Calls wait for a broker that is restarting.
func Connect() (*grpc.ClientConn, error) {
	url := cmp.Or(os.Getenv("ANVILMQ_URL"), "localhost:50051")
	address, useTLS := strings.CutPrefix(strings.TrimPrefix(url, "anvilmq://"), "anvilmqs://")
	transport := insecure.NewCredentials()
	if file := os.Getenv("ANVILMQ_CA_FILE"); useTLS && file != "" {
		var err error
		if transport, err = credentials.NewClientTLSFromFile(file, ""); err != nil {
			return nil, err
		}
	} else if useTLS {
		transport = credentials.NewTLS(nil)
	}
	// By default, gRPC waits up to two minutes between attempts to connect, and leases would expire meanwhile.
	reconnect := grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: 5 * time.Second}
	reconnect.Backoff.MaxDelay = time.Second
	// With passthrough, each attempt looks up the name again. The default resolver has a backoff of its own.
	return grpc.NewClient("passthrough:///"+address,
		grpc.WithConnectParams(reconnect),
		grpc.WithTransportCredentials(transport),
		grpc.WithPerRPCCredentials(tokenFile(os.Getenv("ANVILMQ_TOKEN_FILE"))),
		grpc.WithDefaultCallOptions(grpc.WaitForReady(true), grpc.MaxCallRecvMsgSize(20<<20)),
		// Without pings, calls keep using a connection that the network has silently dropped.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
	)
}

// tokenFile is read for each call, so that a rotated token takes effect.
type tokenFile string

func (file tokenFile) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	if file == "" {
		return nil, nil
	}
	token, err := os.ReadFile(string(file))
	return map[string]string{"authorization": "Bearer " + strings.TrimSpace(string(token))}, err
}

func (tokenFile) RequireTransportSecurity() bool { return false }
