// A producer and a crash-safe worker for the standard module `queue`, on etcd's own client.
// docs/applications.md explains them.
//
//	go run . ENDPOINTS produce BATCH COUNT
//	go run . ENDPOINTS work
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	mount = "/rpc/queue/"
	// It must be longer than the time for which a take waits.
	requestTimeout = 15 * time.Second
)

type job struct {
	ID    uint64 `json:"id"`
	Token uint64 `json:"token"`
	Body  string `json:"body"`
}

// produce pushes each job with a request ID, so a retry cannot add it twice.
func produce(client *clientv3.Client, batch string, count int) error {
	for number := range count {
		name := fmt.Sprintf("%s-%d", batch, number)
		argument, err := json.Marshal(map[string]string{"body": name})
		if err != nil {
			return err
		}
		_, err = retry(func(ctx context.Context) (*clientv3.PutResponse, error) {
			return client.Put(ctx, mount+"push/mail?id="+name, string(argument))
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// work takes jobs forever. If it crashes, its job is delivered again after the timeout.
func work(client *clientv3.Client) error {
	for {
		response, err := retry(func(ctx context.Context) (*clientv3.PutResponse, error) {
			return client.Put(ctx, mount+"take/mail", `{"wait":"10s","timeout":"5s"}`, clientv3.WithPrevKV())
		})
		if err != nil {
			return err
		}
		var taken struct{ Jobs []job }
		if err := json.Unmarshal(response.PrevKv.Value, &taken); err != nil {
			return err
		}
		for _, job := range taken.Jobs {
			if err := finish(client, job, strings.ToUpper(job.Body)); err != nil {
				return err
			}
		}
	}
}

// finish stores a result and acknowledges its job in one transaction, so both happen or neither.
func finish(client *clientv3.Client, job job, result string) error {
	store := clientv3.OpPut(fmt.Sprintf("/done/%d", job.ID), result)
	ack := clientv3.OpPut(mount+"ack/mail", fmt.Sprintf(`{"id":%d,"token":%d}`, job.ID, job.Token))
	_, err := retry(func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return client.Txn(ctx).Then(store, ack).Commit()
	})
	// Another worker has the job now, or it is done already.
	if code(err) == codes.Aborted || code(err) == codes.NotFound {
		return nil
	}
	return err
}

// retry repeats a request while its outcome is unknown.
func retry[R any](request func(context.Context) (R, error)) (R, error) {
	for {
		ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(context.Background()), requestTimeout)
		response, err := request(ctx)
		cancel()
		if code(err) != codes.Unavailable && code(err) != codes.DeadlineExceeded {
			return response, err
		}
		log.Printf("retrying: %v", err)
		time.Sleep(100 * time.Millisecond)
	}
}

// code also covers the errors that clientv3 converts to types of its own.
func code(err error) codes.Code {
	if etcdError, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		return etcdError.Code()
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return codes.DeadlineExceeded
	}
	return status.Code(err)
}

func run(arguments []string) error {
	usage := errors.New("usage: workers ENDPOINTS produce BATCH COUNT, or workers ENDPOINTS work")
	if len(arguments) < 2 {
		return usage
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(arguments[0], ",")})
	if err != nil {
		return err
	}
	defer client.Close()
	switch {
	case arguments[1] == "work":
		return work(client)
	case arguments[1] == "produce" && len(arguments) == 4:
		count, err := strconv.Atoi(arguments[3])
		if err != nil {
			return err
		}
		return produce(client, arguments[2], count)
	}
	return usage
}

func main() {
	if err := run(os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}
