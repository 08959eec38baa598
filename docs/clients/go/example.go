// Usage: example HOST:PORT    Needs a leaderless keyspace "carts".
package main

import (
	"context"
	"fmt"
	"log"
	"math/rand"
	"os"
	"sort"
	"strconv"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "example/kvstorev1"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	db := must(Connect(ctx, os.Args[1], grpc.WithInsecure()))
	defer db.Close()

	// A conditional write.
	user := []byte("user:1")
	written := must(db.Put(ctx, &pb.PutRequest{Key: user, Value: []byte("Ada")}))
	must(db.Put(ctx, &pb.PutRequest{Key: user, Value: []byte("Ada L."), IfVersion: &written.Version}))
	_, err := db.Put(ctx, &pb.PutRequest{Key: user, Value: []byte("Eve"), IfAbsent: true})
	if status.Code(err) != codes.FailedPrecondition {
		log.Fatal(err)
	}
	fmt.Printf("user: %s\n", must(db.Get(ctx, "", "user:1")).Value)

	// Writes without a context become siblings. A write with the version of a read replaces what was read.
	for _, item := range []string{"milk", "eggs"} {
		must(db.Put(ctx, &pb.PutRequest{Keyspace: "carts", Key: []byte("42"), Value: []byte(item)}))
	}
	cart, items := must(db.Get(ctx, "carts", "42")), []string{}
	for _, sibling := range cart.Siblings {
		items = append(items, string(sibling.Value))
	}
	sort.Strings(items)
	merged := []byte(strings.Join(items, "+"))
	must(db.Put(ctx, &pb.PutRequest{Keyspace: "carts", Key: cart.Key, Value: merged, Context: cart.Version}))
	fmt.Printf("cart: %s\n", must(db.Get(ctx, "carts", "42")).Value)

	// A lock.
	name, owner := []byte("report"), []byte(fmt.Sprint(rand.Int63()))
	lock := must(Call(ctx, db, "", func(ctx context.Context, node *grpc.ClientConn) (*pb.AcquireLockReply, error) {
		return pb.NewLocksClient(node).Acquire(ctx, &pb.AcquireLockRequest{Name: name, Owner: owner, TtlMs: 30_000})
	}))
	released := must(Call(ctx, db, "", func(ctx context.Context, node *grpc.ClientConn) (*pb.ReleaseLockReply, error) {
		return pb.NewLocksClient(node).Release(ctx, &pb.ReleaseLockRequest{Name: name, Owner: owner})
	}))
	fmt.Printf("lock: %t\n", lock.Fence > 0 && released.WasHeld)

	// Concurrent transactions lose no update.
	deposit := func(get func(string) ([]byte, error)) ([]*pb.TransactPut, error) {
		value, err := get("balance")
		balance, _ := strconv.Atoi(string(value))
		return []*pb.TransactPut{{Key: []byte("balance"), Value: []byte(strconv.Itoa(balance + 10))}}, err
	}
	var running sync.WaitGroup
	for count := 0; count < 3; count++ {
		running.Add(1)
		go func() {
			defer running.Done()
			must(0, db.Transaction(ctx, "", deposit))
		}()
	}
	running.Wait()
	fmt.Printf("balance: %s\n", must(db.Get(ctx, "", "balance")).Value)

	// Each addition counts once, even if a node fails meanwhile.
	one := []*pb.Scalar{{Kind: &pb.Scalar_Whole{Whole: 1}}}
	for count := 0; count < 500; count++ {
		must(db.Update(ctx, &pb.UpdateRequest{
			Key: []byte("visits"), Type: pb.ValueType_VALUE_TYPE_COUNTER, Verb: pb.Verb_VERB_ADD, Arguments: one,
		}))
	}
	fmt.Printf("visits: %s\n", must(db.Get(ctx, "", "visits")).Value)
}
