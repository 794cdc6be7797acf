// The ways in which an exchange over HTTP/2 can vary.

package main

import (
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"golang.org/x/net/http2"
)

type http2Variation = variation[*http2Exchange]

func http2Variations() []http2Variation {
	return slices.Concat(pseudoHeaders(), grpcHeaders(), metadata(), framing(), connections(), differences())
}

func differences() []http2Variation {
	return known(
		header(":path", "/etcdserverpb.KV/Txn?a=<b>"),
		header(":path", "/etcdserverpb.KV/%54xn"),
		some("headers above 16 KiB", func(c *call, random *rand.Rand) {
			c.set("large", text(random, letters, 17000))
		}),
		extra("RST_STREAM for an unused stream", func(c *connection, stream uint32) error {
			return c.WriteRSTStream(stream+100, http2.ErrCodeCancel)
		}),
		some("JSON that is shorter than its content-length", func(c *call, random *rand.Rand) {
			toGateway(c, random)
			c.set("content-length", "100000")
		}),
		setting(http2.SettingEnablePush, 2),
		setting(http2.SettingMaxFrameSize, 1),
	)
}

func whole(name string, change func(*http2Exchange, *rand.Rand)) http2Variation {
	return http2Variation{name: name, apply: change}
}

// some changes at least one call, so that usual and unusual calls follow each other.
func some(name string, change func(*call, *rand.Rand)) http2Variation {
	return whole(name, func(e *http2Exchange, random *rand.Rand) {
		chosen := pick(random, e.calls...)
		for _, c := range e.calls {
			if c == chosen || random.IntN(2) == 0 {
				change(c, random)
			}
		}
	})
}

func without(fields []field, name string) []field {
	return slices.DeleteFunc(fields, func(f field) bool { return f.name == name })
}

// set replaces a header, or adds it in a valid position.
func (c *call) set(name, value string) {
	c.fields = without(c.fields, name)
	if strings.HasPrefix(name, ":") {
		c.fields = slices.Insert(c.fields, 0, field{name, value})
	} else {
		c.add(name, value)
	}
}

func (c *call) add(name, value string) {
	c.fields = append(c.fields, field{name, value})
}

func header(name, value string) http2Variation {
	return some(name+": "+value, func(c *call, _ *rand.Rand) { c.set(name, value) })
}

// values has one variation for each value of a header, and one without the header.
func values(name string, values ...string) []http2Variation {
	variations := []http2Variation{
		some("no "+name, func(c *call, _ *rand.Rand) { c.fields = without(c.fields, name) }),
	}
	for _, value := range values {
		variations = append(variations, header(name, value))
	}
	return variations
}

func pseudoHeaders() []http2Variation {
	return slices.Concat(
		values(":authority", "", "#initially=[127.0.0.1:2379]", "127.0.0.1:2379,127.0.0.1:22379",
			"127.0.0.1:2379%2C127.0.0.1:22379", "/run/etcd.sock", "run%2Fetcd.sock", "@abstract",
			"unix://etcd.sock", "http://localhost:2379", "::1", "[::1]:2379", "[fe80::1%eth0]:2379",
			"user:password@host", "host:port", "host:99999", "my_host.", "two words", "bücher.test"),
		values(":scheme", "", "https", "HTTP", "unix", "grpc+unix", "a b"),
		values(":method", "GET", "PUT", "post", "CONNECT", "P ST", ""),
		values(":path", "", "/", "*", "etcdserverpb.KV/Txn", "//etcdserverpb.KV/Txn", "/etcdserverpb.KV/Txn/",
			"/etcdserverpb.KV/Txn?a=b", "/etcdserverpb.KV/Txn#a", "/a b", "/\xff"),
		values(":protocol", "grpc"), values(":status", "200"), values(":unknown", "1"),
		values("host", "localhost", "/run/etcd.sock", ""),
		[]http2Variation{
			some("random :authority", func(c *call, random *rand.Rand) {
				c.set(":authority", text(random, valueBytes, random.IntN(300)))
			}),
			some("host in place of :authority", func(c *call, _ *rand.Rand) {
				c.fields = without(c.fields, ":authority")
				c.set("host", "localhost")
			}),
			some("two :authority", func(c *call, _ *rand.Rand) {
				c.fields = slices.Insert(c.fields, 0, field{":authority", "other"})
			}),
			some("pseudo-header last", func(c *call, _ *rand.Rand) {
				c.fields = append(c.fields[1:], c.fields[0])
			}),
			some("watch", func(c *call, _ *rand.Rand) {
				c.kind = watchCall
				c.set(":path", "/etcdserverpb.Watch/Watch")
			}),
			some("JSON gateway", toGateway),
		})
}

// grpcLength gives a wrong content-length, unless another variation sends the call to the gateway.
func grpcLength(value string) http2Variation {
	return some("content-length: "+value, func(c *call, _ *rand.Rand) {
		c.before = append(c.before, func(*connection, uint32) error {
			if c.kind != gatewayCall {
				c.set("content-length", value)
			}
			return nil
		})
	})
}

func toGateway(c *call, _ *rand.Rand) {
	c.kind = gatewayCall
	c.set(":path", "/v3/kv/txn")
	c.set("content-type", "application/json")
}

func grpcHeaders() []http2Variation {
	return slices.Concat(
		values("content-type", "application/grpc+proto", "application/grpc+", "application/grpc+json",
			"application/grpc;charset=utf-8", "application/grpc-web", "Application/GRPC", "text/plain", ""),
		values("te", "", "Trailers", "gzip", "trailers, deflate"),
		values("grpc-timeout", "1H", "99999999H", "99999999M", "00000100S", "99999999m", "99999999u", "0S",
			"100", "100s", "+100S", "-100S", "100000000S", " 100S", ""),
		values("grpc-encoding", "", "identity", "gzip", "GZIP", "deflate", "snappy"),
		values("grpc-accept-encoding", "", "gzip", "identity, deflate, gzip", "zstd"),
		[]http2Variation{grpcLength("0"), grpcLength("7"), grpcLength("100000"), grpcLength("many"), grpcLength("")},
		values("connection", "keep-alive"), values("keep-alive", "timeout=5"), values("upgrade", "h2c"),
		values("proxy-connection", "keep-alive"), values("transfer-encoding", "chunked"),
		values("user-agent", "", "grpc-c++/1.51.1 grpc-c/29.0.0 (linux; chttp2)", "\xff"),
		values("hasleader", "true", "false", ""), values("client-api-version", "3.4", "", "\xff"),
		values("grpc-status", "2"), values("grpc-message-type", "other"), values("accept", "*/*"),
		[]http2Variation{
			some("gzip", func(c *call, _ *rand.Rand) {
				c.isGzip = true
				c.set("grpc-encoding", "gzip")
			}),
			some("true content-length", func(c *call, _ *rand.Rand) {
				c.before = append(c.before, func(*connection, uint32) error {
					c.set("content-length", fmt.Sprint(len(c.body())))
					return nil
				})
			}),
			some("a header twice", func(c *call, random *rand.Rand) {
				if f := pick(random, c.fields...); !strings.HasPrefix(f.name, ":") {
					c.add(f.name, f.value)
				}
			}),
		})
}

func metadata() []http2Variation {
	binary := func(name string, encoding *base64.Encoding) http2Variation {
		return some(name, func(c *call, random *rand.Rand) {
			c.add("trace-bin", encoding.EncodeToString([]byte(text(random, valueBytes, random.IntN(50)))))
		})
	}
	return slices.Concat(
		values("trace-bin", "", "!!", "YQ,Yg"),
		values("note", "", " padded ", "a\tb", "a\nb", "\x00", "\x7f"),
		values("Upper", "1"), values("two words", "1"), values("!#$%&'*+-.^_`|~", "1"), values("", "1"),
		[]http2Variation{
			binary("binary metadata", base64.RawStdEncoding),
			binary("padded binary metadata", base64.StdEncoding),
			some("repeated metadata", func(c *call, random *rand.Rand) {
				for range 2 + random.IntN(10) {
					c.add("repeated", text(random, letters, random.IntN(3)))
				}
			}),
			some("every byte in a value", func(c *call, _ *rand.Rand) { c.set("bytes", valueBytes) }),
			some("many headers", func(c *call, random *rand.Rand) {
				for number := range 120 {
					c.set(fmt.Sprint("h", number), text(random, letters, 2))
				}
			}),
			some("a header larger than the table", func(c *call, random *rand.Rand) {
				c.set("large", text(random, valueBytes, 4000+random.IntN(2000)))
			}),
		})
}

// extra sends a frame between the headers and the body.
func extra(name string, write func(c *connection, stream uint32) error) http2Variation {
	return some(name, func(c *call, _ *rand.Rand) { c.between = append(c.between, write) })
}

func framing() []http2Variation {
	return []http2Variation{
		some("CONTINUATION", func(c *call, random *rand.Rand) { c.fragmentBytes = 1 + random.IntN(40) }),
		some("small DATA frames", func(c *call, random *rand.Rand) { c.dataBytes = 1 + random.IntN(10) }),
		some("empty DATA frames", func(c *call, _ *rand.Rand) { c.hasEmptyFrames = true }),
		some("padding", func(c *call, random *rand.Rand) { c.padding = uint8(1 + random.IntN(255)) }),
		some("priority", func(c *call, random *rand.Rand) {
			c.priority = http2.PriorityParam{StreamDep: random.Uint32N(8), Exclusive: true, Weight: 200}
		}),
		some("trailers", func(c *call, _ *rand.Rand) { c.trailers = []field{{"checksum", "1"}} }),
		some("a smaller HPACK table", func(c *call, random *rand.Rand) {
			c.tableSizes = []int{pick(random, 0, 40, 100, 1000, maxTableBytes)}
		}),
		some("an emptied HPACK table", func(c *call, _ *rand.Rand) { c.tableSizes = []int{0, maxTableBytes} }),
		some("too large an HPACK table", func(c *call, _ *rand.Rand) { c.tableSizes = []int{maxTableBytes + 1} }),
		some("a value larger than the windows", func(c *call, random *rand.Rand) {
			c.value = text(random, valueBytes, 70_000+random.IntN(70_000))
		}),
		extra("a ping in a call", (*connection).ping),
		extra("a frame of an unknown type", func(c *connection, stream uint32) error {
			return c.WriteRawFrame(0x42, 0xff, stream, []byte("extension"))
		}),
		extra("PRIORITY for an unused stream", func(c *connection, stream uint32) error {
			return c.WritePriority(stream+100, http2.PriorityParam{Weight: 1})
		}),
		extra("SETTINGS in a call", func(c *connection, _ uint32) error { return c.WriteSettings() }),
		extra("a larger window", func(c *connection, _ uint32) error { return c.WriteWindowUpdate(0, 1<<20) }),
		extra("an unrequested ping response", func(c *connection, _ uint32) error {
			return c.WritePing(true, [8]byte{1})
		}),
		extra("a cancelled earlier call", func(c *connection, stream uint32) error {
			if stream == 1 || c.isInterleaved {
				return nil
			}
			return c.WriteRSTStream(stream-c.streamStep, http2.ErrCodeCancel)
		}),
	}
}

func setting(id http2.SettingID, values ...uint32) http2Variation {
	return whole(fmt.Sprint(id, values), func(e *http2Exchange, random *rand.Rand) {
		e.set(id, pick(random, values...))
	})
}

// set replaces a setting. With TLS, etcd refuses a frame that has one twice.
func (e *http2Exchange) set(id http2.SettingID, value uint32) {
	isSame := func(other http2.Setting) bool { return other.ID == id }
	e.settings = append(slices.DeleteFunc(e.settings, isSame), http2.Setting{ID: id, Val: value})
}

func connections() []http2Variation {
	alpn := func(protocols ...string) http2Variation {
		return whole(fmt.Sprint("ALPN ", protocols), func(e *http2Exchange, _ *rand.Rand) { e.protocols = protocols })
	}
	pings := func(count int) http2Variation {
		return whole(fmt.Sprint(count, " pings without a call"), func(e *http2Exchange, random *rand.Rand) {
			c := pick(random, e.calls...)
			for range count {
				c.before = append(c.before, (*connection).ping)
			}
		})
	}
	return []http2Variation{
		whole("random HPACK representations", func(e *http2Exchange, random *rand.Rand) { e.encoding = random }),
		whole("small writes", func(e *http2Exchange, random *rand.Rand) { e.writeBytes = 1 + random.IntN(20) }),
		whole("interleaved calls", func(e *http2Exchange, _ *rand.Rand) { e.isInterleaved = true }),
		whole("unused stream IDs", func(e *http2Exchange, _ *rand.Rand) { e.streamStep = 1 << 20 }),
		whole("SETTINGS not acknowledged", func(e *http2Exchange, _ *rand.Rand) { e.ignoresSettings = true }),
		whole("a tiny window", func(e *http2Exchange, random *rand.Rand) {
			e.set(http2.SettingInitialWindowSize, 1+random.Uint32N(20))
			// Each window takes a round trip.
			for _, c := range e.calls {
				c.before = append(c.before, func(*connection, uint32) error {
					c.value = c.value[:min(len(c.value), 200)]
					return nil
				})
			}
		}),
		setting(http2.SettingInitialWindowSize, 1000, 1<<22, 1<<30),
		setting(http2.SettingHeaderTableSize, 0, 64, 1<<16),
		setting(http2.SettingEnablePush, 0, 1),
		setting(http2.SettingMaxConcurrentStreams, 0, 1, 1<<31),
		setting(http2.SettingMaxFrameSize, 1<<14, 1<<22, 1<<24-1),
		setting(http2.SettingMaxHeaderListSize, 8192, 1<<32-1),
		setting(http2.SettingEnableConnectProtocol, 0, 1),
		// gRPC's C core offers binary metadata without base64.
		setting(0xfe03, 1),
		pings(2), pings(10),
		alpn(), alpn("grpc-exp", "h2"), alpn("http/1.1", "h2"), alpn("http/1.1"), alpn("h3"),
	}
}
