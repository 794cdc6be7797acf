// Reads the committed requests from the cluster's archive, where etcd's suite reads them from the WAL. Unlike a
// member's log, the archive keeps entries that were purged. host/archive/src describes its objects.

package robustness

import (
	"bytes"
	"encoding/binary"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pierrec/lz4/v4"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

const (
	uploadTimeout = time.Minute
	digestBytes   = 16
)

// Field numbers in proto/protos/instar/log.proto and kv.proto.
const (
	entryLogID, entryCommand                          = 1, 3
	logIDLeader, logIDIndex, leaderTerm               = 1, 2, 1
	commandRequest, commandOnlyInTerm, commandForHost = 3, 4, 5
	requestEtcd                                       = 1
)

type archive struct{ directory string }

func (a archive) variables() map[string]string {
	return map[string]string{
		"ETCD_ARCHIVE_URL": "file://" + a.directory, "ETCD_ARCHIVE_UNENCRYPTED": "true", "ETCD_ARCHIVE_INTERVAL": "100ms",
	}
}

func (a archive) objects(t *testing.T, kind string) []string {
	paths, err := filepath.Glob(filepath.Join(a.directory, "*", "*", kind, "*.lz4"))
	require.NoError(t, err)
	return paths
}

// awaitBase waits for the first base, because the archive has only the entries after it.
func (a archive) awaitBase(t *testing.T) {
	hasBase := func() bool { return len(a.objects(t, "base")) > 0 }
	require.Eventually(t, hasBase, uploadTimeout, 20*time.Millisecond, "the archive has no base")
}

func (a archive) awaitRevision(t *testing.T, revision int64) {
	reaches := func(path string) bool {
		last, err := strconv.ParseInt(strings.Split(filepath.Base(path), "-")[1], 10, 64)
		return err == nil && last >= revision
	}
	isArchived := func() bool { return slices.ContainsFunc(a.objects(t, "log"), reaches) }
	require.Eventually(t, isArchived, uploadTimeout, 20*time.Millisecond, "revision %d is not archived", revision)
}

// requests returns the committed requests that etcd's model knows. The suite converts them only from a WAL.
func (a archive) requests(t *testing.T, logger *zap.Logger) []model.EtcdRequest {
	entries := a.entries(t)
	indices := slices.Sorted(maps.Keys(entries))
	require.Len(t, indices, int(slices.Max(indices)-indices[0]+1), "the archive lacks entries")
	var log []*raftpb.Entry
	for _, index := range indices {
		if request := modelledRequest(t, entries[index]); request != nil {
			log = append(log, &raftpb.Entry{Index: proto.Uint64(uint64(len(log) + 1)), Data: request})
		}
	}
	directory := t.TempDir()
	writer, err := wal.Create(logger, datadir.ToWALDir(directory), nil)
	require.NoError(t, err)
	require.NoError(t, writer.Save(&raftpb.HardState{Commit: proto.Uint64(uint64(len(log)))}, log))
	require.NoError(t, writer.Close())
	requests, err := report.PersistedRequests(logger, []string{directory})
	require.NoError(t, err)
	return requests
}

// entries returns the entries of all segments by their indices. Segments may overlap, but must agree.
func (a archive) entries(t *testing.T) map[uint64]message {
	entries := map[uint64]message{}
	for _, path := range a.objects(t, "log") {
		compressed, err := os.ReadFile(path)
		require.NoError(t, err)
		segment, err := io.ReadAll(lz4.NewReader(bytes.NewReader(compressed)))
		require.NoError(t, err, path)
		rest, isKnown := bytes.CutPrefix(segment, []byte("INSTARAR\x01\x00\x00\x00"))
		require.True(t, isKnown, "%s has an unknown format", path)
		_, rest = cutString(rest)
		for len(rest) > digestBytes {
			var encoded []byte
			encoded, rest = cutString(rest)
			entry := parse(t, encoded)
			index := parse(t, entry.bytes[entryLogID]).numbers[logIDIndex]
			if other, exists := entries[index]; exists {
				require.Equal(t, other, entry, "the archive has two entries at index %d", index)
			}
			entries[index] = entry
		}
	}
	return entries
}

func cutString(data []byte) (text, rest []byte) {
	end := 4 + binary.LittleEndian.Uint32(data)
	return data[4:end], data[end:]
}

// modelledRequest returns the entry's InternalRaftRequest, or nil if the model has no use for it.
func modelledRequest(t *testing.T, entry message) []byte {
	command := parse(t, entry.bytes[entryCommand])
	term := parse(t, parse(t, entry.bytes[entryLogID]).bytes[logIDLeader]).numbers[leaderTerm]
	onlyInTerm := command.numbers[commandOnlyInTerm]
	if command.numbers[commandForHost] != 0 || onlyInTerm != 0 && onlyInTerm != term {
		return nil
	}
	encoded := parse(t, command.bytes[commandRequest]).bytes[requestEtcd]
	var request etcdserverpb.InternalRaftRequest
	require.NoError(t, proto.Unmarshal(encoded, &request))
	if request.Put == nil && request.DeleteRange == nil && request.Txn == nil && request.Compaction == nil &&
		request.LeaseGrant == nil && request.LeaseRevoke == nil {
		return nil
	}
	return encoded
}

// message has the fields of a protobuf message for which Go has no generated code.
type message struct {
	numbers map[protowire.Number]uint64
	bytes   map[protowire.Number][]byte
}

func parse(t *testing.T, encoded []byte) message {
	fields := message{map[protowire.Number]uint64{}, map[protowire.Number][]byte{}}
	for len(encoded) > 0 {
		number, kind, length := protowire.ConsumeField(encoded)
		require.NoError(t, protowire.ParseError(length))
		value := encoded[protowire.SizeTag(number):length]
		switch kind {
		case protowire.VarintType:
			fields.numbers[number], _ = protowire.ConsumeVarint(value)
		case protowire.BytesType:
			fields.bytes[number], _ = protowire.ConsumeBytes(value)
		}
		encoded = encoded[length:]
	}
	return fields
}
