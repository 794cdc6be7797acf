// The requests that the exchanges send, and the checks of their responses.

package main

import (
	"bytes"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// putAndGet returns the value that it stores, which shows that both directions arrived whole.
func putAndGet(value string) *pb.TxnRequest {
	key := []byte("key")
	return &pb.TxnRequest{Success: []*pb.RequestOp{
		{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: []byte(value)}}},
		{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: key}}},
	}}
}

// checkValue reads the response to putAndGet with `unmarshal`.
func checkValue(unmarshal func([]byte, proto.Message) error, message []byte, value string) error {
	var response pb.TxnResponse
	if err := unmarshal(message, &response); err != nil {
		return err
	}
	for _, operation := range response.Responses {
		for _, row := range operation.GetResponseRange().GetKvs() {
			if bytes.Equal(row.Value, []byte(value)) {
				return nil
			}
		}
	}
	return fmt.Errorf("the response lacks the value: %.200q", message)
}

func createWatch() *pb.WatchRequest {
	create := &pb.WatchCreateRequest{Key: []byte("unchanged")}
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
}

func checkCreated(message []byte) error {
	var response pb.WatchResponse
	if err := proto.Unmarshal(message, &response); err != nil {
		return err
	}
	if !response.Created || response.Canceled {
		return fmt.Errorf("no watch was created: %v", &response)
	}
	return nil
}

// must is for calls that only fail if this program is wrong.
func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
