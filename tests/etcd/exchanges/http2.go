// Runs an exchange over HTTP/2, frame by frame.

package main

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

const (
	defaultWindow = 65535
	// Leaves room in a frame for padding and a priority.
	maxPiece = 16000
)

type callKind int

const (
	unaryCall callKind = iota
	watchCall
	gatewayCall
)

type call struct {
	kind   callKind
	fields []field
	value  string
	isGzip bool
	// Sizes that the HPACK table is given before the fields.
	tableSizes []int
	// The most bytes in one frame of the header block, and of the body.
	fragmentBytes, dataBytes int
	padding                  uint8
	priority                 http2.PriorityParam
	// Whether the body starts and ends with an empty frame.
	hasEmptyFrames bool
	trailers       []field
	// Run before the headers, and between the headers and the body.
	before, between []func(c *connection, stream uint32) error
}

type http2Exchange struct {
	protocols []string
	settings  []http2.Setting
	calls     []*call
	// Decides HPACK's representations.
	encoding *rand.Rand
	// The most bytes in one write to the socket.
	writeBytes int
	// Whether all streams are opened before the first body is sent.
	isInterleaved   bool
	ignoresSettings bool
	// The distance between the IDs of two streams.
	streamStep uint32
}

func plainHTTP2() *http2Exchange {
	e := &http2Exchange{protocols: []string{"h2"}, writeBytes: 1 << 20, streamStep: 2}
	for number := range 4 {
		e.calls = append(e.calls, &call{
			value: fmt.Sprint("value ", number), fragmentBytes: maxPiece, dataBytes: maxPiece,
			fields: []field{
				{":method", "POST"}, {":scheme", "http"}, {":path", "/etcdserverpb.KV/Txn"},
				{":authority", "localhost:2379"}, {"content-type", "application/grpc"}, {"te", "trailers"},
			},
		})
	}
	return e
}

func (c *call) body() []byte {
	var request proto.Message = putAndGet(c.value)
	switch c.kind {
	case gatewayCall:
		return must(protojson.Marshal(request))
	case watchCall:
		request = createWatch()
	}
	message, format := must(proto.Marshal(request)), byte(0)
	if c.isGzip {
		var compressed bytes.Buffer
		writer := gzip.NewWriter(&compressed)
		must(writer.Write(message))
		must(0, writer.Close())
		message, format = compressed.Bytes(), 1
	}
	return append(binary.BigEndian.AppendUint32([]byte{format}, uint32(len(message))), message...)
}

// A stream has what the server has sent for one call.
type stream struct {
	*call
	id uint32
	// What the client may still send.
	window  int
	headers map[string]string
	data    []byte
	isEnded bool
	reset   error
}

// message returns the first gRPC message, if all of it has arrived.
func (s *stream) message() (message []byte, isWhole bool) {
	if len(s.data) < 5 || len(s.data) < 5+int(binary.BigEndian.Uint32(s.data[1:])) {
		return nil, false
	}
	message = s.data[5 : 5+binary.BigEndian.Uint32(s.data[1:])]
	if s.data[0] == 1 {
		message = must(io.ReadAll(must(gzip.NewReader(bytes.NewReader(message)))))
	}
	return message, true
}

func (s *stream) isDone() bool {
	if s.kind == watchCall && s.headers[":status"] == "200" {
		if _, isWhole := s.message(); isWhole {
			return true
		}
	}
	return s.isEnded || s.reset != nil
}

func (s *stream) result() error {
	if s.headers[":status"] != "200" || s.kind == unaryCall && s.headers["grpc-status"] != "0" {
		return fmt.Errorf("headers %q, body %.200q, reset: %v", s.headers, s.data, s.reset)
	}
	if s.kind == gatewayCall {
		return checkValue(protojson.Unmarshal, s.data, s.value)
	}
	message, _ := s.message()
	if s.kind == watchCall {
		return checkCreated(message)
	}
	return checkValue(proto.Unmarshal, message, s.value)
}

// smallWrites divides writes, so that frames arrive in pieces.
type smallWrites struct {
	net.Conn
	bytes int
}

func (w smallWrites) Write(data []byte) (int, error) {
	// Large bodies are divided less, to keep the exchange short.
	for piece := range slices.Chunk(data, max(w.bytes, len(data)/100)) {
		if _, err := w.Conn.Write(piece); err != nil {
			return 0, err
		}
	}
	return len(data), nil
}

type connection struct {
	*http2Exchange
	*http2.Framer
	encoder encoder
	streams map[uint32]*stream
	// What the client may still send on the connection, and on a new stream.
	window, streamWindow int
	pongs                int
}

// readUntil handles the server's frames until the condition holds.
func (c *connection) readUntil(condition func() bool) error {
	for !condition() {
		frame, err := c.ReadFrame()
		if err != nil {
			return err
		}
		if err := c.handle(frame); err != nil {
			return err
		}
	}
	return nil
}

func (c *connection) handle(frame http2.Frame) error {
	id := frame.Header().StreamID
	s := cmp.Or(c.streams[id], &stream{headers: map[string]string{}})
	switch frame := frame.(type) {
	case *http2.SettingsFrame:
		if size, isSet := frame.Value(http2.SettingInitialWindowSize); isSet {
			for _, s := range c.streams {
				s.window += int(size) - c.streamWindow
			}
			c.streamWindow = int(size)
		}
		if !frame.IsAck() && !c.ignoresSettings {
			return c.WriteSettingsAck()
		}
	case *http2.PingFrame:
		if !frame.IsAck() {
			return c.WritePing(true, frame.Data)
		}
		c.pongs++
	case *http2.WindowUpdateFrame:
		s.window += int(frame.Increment)
		if id == 0 {
			c.window += int(frame.Increment)
		}
	case *http2.MetaHeadersFrame:
		for _, field := range frame.Fields {
			s.headers[field.Name] = field.Value
		}
		s.isEnded = frame.StreamEnded()
	case *http2.DataFrame:
		s.data = append(s.data, frame.Data()...)
		s.isEnded = frame.StreamEnded()
		if frame.Length > 0 {
			return errors.Join(c.WriteWindowUpdate(0, frame.Length), c.WriteWindowUpdate(id, frame.Length))
		}
	case *http2.RSTStreamFrame:
		s.reset = errors.New(frame.ErrCode.String())
	case *http2.GoAwayFrame:
		return fmt.Errorf("GOAWAY %v %q", frame.ErrCode, frame.DebugData())
	}
	return nil
}

func (c *connection) ping(uint32) error {
	pongs := c.pongs
	if err := c.WritePing(false, [8]byte{}); err != nil {
		return err
	}
	return c.readUntil(func() bool { return c.pongs > pongs })
}

func (c *connection) sendBlock(s *stream, block []byte, fields []field, isEnd bool) error {
	for _, field := range fields {
		block = c.encoder.appendField(block, field)
	}
	// Large blocks are divided less, because each frame's header counts towards the limit.
	fragments := slices.Collect(slices.Chunk(block, max(s.fragmentBytes, len(block)/200)))
	err := c.WriteHeaders(http2.HeadersFrameParam{
		StreamID: s.id, BlockFragment: fragments[0], EndHeaders: len(fragments) == 1,
		EndStream: isEnd, PadLength: s.padding, Priority: s.priority,
	})
	for at := 1; at < len(fragments) && err == nil; at++ {
		err = c.WriteContinuation(s.id, at == len(fragments)-1, fragments[at])
	}
	return err
}

func (c *connection) perform(steps []func(*connection, uint32) error, id uint32) error {
	for _, step := range steps {
		if err := step(c, id); err != nil {
			return err
		}
	}
	return nil
}

func (c *connection) open(s *stream) error {
	if err := c.perform(s.before, s.id); err != nil {
		return err
	}
	s.window = c.streamWindow
	c.streams[s.id] = s
	var updates []byte
	for _, size := range s.tableSizes {
		updates = append(updates, c.encoder.resize(size)...)
	}
	return c.sendBlock(s, updates, s.fields, false)
}

func (c *connection) sendBody(s *stream) error {
	if err := c.perform(s.between, s.id); err != nil {
		return err
	}
	body := s.body()
	pieces := slices.Collect(slices.Chunk(body, max(s.dataBytes, len(body)/200)))
	if s.hasEmptyFrames {
		pieces = slices.Concat([][]byte{nil}, pieces, [][]byte{nil})
	}
	for at, piece := range pieces {
		var padding []byte
		size := len(piece)
		if s.padding > 0 {
			padding = make([]byte, s.padding)
			size += 1 + len(padding)
		}
		err := c.readUntil(func() bool { return s.isDone() || min(c.window, s.window) >= size })
		if err != nil || s.isDone() {
			return err
		}
		c.window -= size
		s.window -= size
		isEnd := at == len(pieces)-1 && s.trailers == nil && s.kind != watchCall
		if err := c.WriteDataPadded(s.id, isEnd, piece, padding); err != nil {
			return err
		}
	}
	if s.trailers != nil {
		return c.sendBlock(s, nil, s.trailers, true)
	}
	return nil
}

func (e *http2Exchange) run(to server) []error {
	streams := make([]*stream, len(e.calls))
	for at, call := range e.calls {
		streams[at] = &stream{call: call, id: 1 + uint32(at)*e.streamStep, headers: map[string]string{}}
	}
	ended := e.send(to, streams)
	results := make([]error, len(streams))
	for at, s := range streams {
		results[at] = ended
		if s.isDone() {
			results[at] = s.result()
		}
	}
	return results
}

func (e *http2Exchange) send(to server, streams []*stream) error {
	socket, err := to.dial(e.protocols)
	if err != nil {
		return err
	}
	defer socket.Close()
	writer := smallWrites{socket, e.writeBytes}
	c := &connection{
		http2Exchange: e, Framer: http2.NewFramer(writer, socket), streams: map[uint32]*stream{},
		encoder: encoder{random: e.encoding, capacity: maxTableBytes},
		window:  defaultWindow, streamWindow: defaultWindow,
	}
	c.AllowIllegalWrites = true
	c.ReadMetaHeaders = hpack.NewDecoder(maxTableBytes, nil)
	c.ReadMetaHeaders.SetAllowedMaxDynamicTableSize(1 << 20)
	if _, err := io.WriteString(writer, http2.ClientPreface); err != nil {
		return err
	}
	if err := c.WriteSettings(e.settings...); err != nil {
		return err
	}
	together := 1
	if e.isInterleaved {
		together = len(streams)
	}
	for group := range slices.Chunk(streams, together) {
		for _, s := range group {
			if err := c.open(s); err != nil {
				return err
			}
		}
		for _, s := range group {
			if err := c.sendBody(s); err != nil {
				return err
			}
			if err := c.readUntil(s.isDone); err != nil {
				return err
			}
		}
	}
	return nil
}
