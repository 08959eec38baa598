// A small kvstore client for Go: routing, retries and operation ids. See docs/guides/grpc.md.
package main

import (
	"context"
	"fmt"
	"math/rand"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	_ "google.golang.org/grpc/health" // enables health checks
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	pb "example/kvstorev1"
)

const attemptTimeout = 3 * time.Second

// A connection to a node that cannot serve fails at once with Unavailable.
const serviceConfig = `{"loadBalancingPolicy": "round_robin", "healthCheckConfig": {"serviceName": "kvstore.v1.Kv"}}`

// Client may be used by several goroutines.
type Client struct {
	id       uint64
	sequence atomic.Uint64
	nodes    []*grpc.ClientConn
	index    map[string]int    // name of a node -> its place in nodes
	modes    map[string]string // keyspace -> its mode, as of Connect
	leaders  sync.Map          // keyspace -> place of the node that served its last call
}

// Connect learns all nodes from the one at this address. The options must include transport credentials.
func Connect(ctx context.Context, address string, options ...grpc.DialOption) (*Client, error) {
	first, err := grpc.Dial(address, options...)
	if err != nil {
		return nil, err
	}
	defer first.Close()
	ring, err := pb.NewAdminClient(first).GetRing(ctx, &pb.GetRingRequest{Compact: true})
	if err != nil {
		return nil, err
	}
	id := uint64(rand.Int63()) | 1 // random since Go 1.20
	client := &Client{id: id, index: map[string]int{}, modes: map[string]string{}}
	for _, keyspace := range ring.Keyspaces {
		client.modes[keyspace.Name] = keyspace.Mode
	}
	client.modes[""] = client.modes["default"]
	options = append(options, grpc.WithDefaultServiceConfig(serviceConfig),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64<<20)))
	for place, node := range ring.Nodes {
		connection, err := grpc.Dial(node.ClientAddress, options...)
		if err != nil {
			client.Close()
			return nil, err
		}
		client.nodes, client.index[node.Id] = append(client.nodes, connection), place
	}
	return client, nil
}

func (c *Client) Close() {
	for _, node := range c.nodes {
		node.Close()
	}
}

// Operation returns the id for one write. Every attempt must have the same one, so that the write is applied once.
func (c *Client) Operation() *pb.OperationId {
	return &pb.OperationId{Client: c.id, Sequence: c.sequence.Add(1)}
}

// Call makes a call at one node after the other, until the context ends. Reads, the calls of Locks, and Put, Delete,
// Expire and Transact with an operation id may be repeated. The attempt of any other write, such as Increment, must pass
// its error through Once, as in Update.
func Call[Reply any](
	ctx context.Context, c *Client, keyspace string, attempt func(context.Context, *grpc.ClientConn) (Reply, error),
) (Reply, error) {
	known, _ := c.leaders.Load(keyspace)
	place, _ := known.(int)
	for bound := 20 * time.Millisecond; ; bound = min(2*bound, time.Second) {
		limited, cancel := context.WithTimeout(ctx, attemptTimeout)
		reply, err := attempt(limited, c.nodes[place])
		cancel()
		switch status.Code(err) {
		case codes.OK:
			if served, ok := any(reply).(interface{ GetReceipt() *pb.Receipt }); ok {
				if leader, ok := c.index[served.GetReceipt().GetNode()]; ok {
					place = leader
				}
			}
			c.leaders.Store(keyspace, place)
			return reply, nil
		case codes.Unavailable, codes.ResourceExhausted, codes.DeadlineExceeded:
			place = (place + 1) % len(c.nodes)
		default:
			return reply, err
		}
		select {
		case <-ctx.Done():
			return reply, err
		case <-time.After(time.Duration(rand.Int63n(int64(bound)))):
		}
	}
}

// Once turns the error of a write that may have happened into Unknown, after which Call does not repeat it. The option
// grpc.Peer has filled in reached, unless the write was never sent.
func Once(err error, reached *peer.Peer) error {
	if reached.Addr == nil {
		return err
	}
	switch failure := status.Convert(err); failure.Code() {
	case codes.Unavailable, codes.ResourceExhausted:
		// gRPC also reports a broken connection as Unavailable, but without the details of a node.
		if len(failure.Proto().GetDetails()) > 0 {
			return err
		}
	case codes.DeadlineExceeded:
	default:
		return err
	}
	return status.Errorf(codes.Unknown, "the write may have happened: %v", err)
}

func (c *Client) Get(ctx context.Context, keyspace, key string) (*pb.Record, error) {
	reply, err := Call(ctx, c, keyspace, func(ctx context.Context, node *grpc.ClientConn) (*pb.GetReply, error) {
		return pb.NewKvClient(node).Get(ctx, &pb.GetRequest{Keyspace: keyspace, Key: []byte(key)})
	})
	return reply.GetRecord(), err
}

func (c *Client) Put(ctx context.Context, request *pb.PutRequest) (*pb.WriteReply, error) {
	request.Operation = c.Operation()
	return Call(ctx, c, request.Keyspace, func(ctx context.Context, node *grpc.ClientConn) (*pb.WriteReply, error) {
		return pb.NewKvClient(node).Put(ctx, request)
	})
}

func (c *Client) Update(ctx context.Context, request *pb.UpdateRequest) (*pb.WriteReply, error) {
	request.Operation = c.Operation()
	// Outside leader mode, two nodes would each count an addition.
	isRepeatable := request.Type != pb.ValueType_VALUE_TYPE_COUNTER || c.modes[request.Keyspace] == "leader"
	return Call(ctx, c, request.Keyspace, func(ctx context.Context, node *grpc.ClientConn) (*pb.WriteReply, error) {
		var reached peer.Peer
		reply, err := pb.NewKvClient(node).Update(ctx, request, grpc.Peer(&reached))
		if isRepeatable {
			return reply, err
		}
		return reply, Once(err, &reached)
	})
}

// Transaction commits the puts that work returns, and runs it again after a conflict. All its calls go to one node.
func (c *Client) Transaction(
	ctx context.Context, keyspace string, work func(get func(key string) ([]byte, error)) ([]*pb.TransactPut, error),
) error {
	attempt := func(ctx context.Context, node *grpc.ClientConn) (*pb.CommitReply, error) {
		transactions := pb.NewTransactionsClient(node)
		begun, err := transactions.Begin(ctx, &pb.BeginRequest{TimeoutMs: uint32(attemptTimeout.Milliseconds())})
		if err != nil {
			return nil, err
		}
		puts, err := work(func(key string) ([]byte, error) {
			request := &pb.TransactionGetRequest{Transaction: begun.Transaction, Keyspace: keyspace, Key: []byte(key)}
			reply, err := transactions.Get(ctx, request)
			return reply.GetValue(), err
		})
		if err != nil {
			return nil, err // the time limit rolls it back
		}
		reply, err := transactions.Commit(ctx, &pb.CommitRequest{Transaction: begun.Transaction, Puts: puts})
		if err != nil && status.Code(err) != codes.Aborted {
			return nil, fmt.Errorf("the commit failed, or its result is unknown: %v", err) // not retried
		}
		return reply, err
	}
	for {
		if _, err := Call(ctx, c, keyspace, attempt); status.Code(err) != codes.Aborted {
			return err
		}
		time.Sleep(time.Duration(rand.Int63n(int64(20 * time.Millisecond))))
	}
}
