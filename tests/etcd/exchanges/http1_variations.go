// The ways in which an exchange over HTTP/1 can vary.

package main

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

type http1Variation = variation[*http1Exchange]

func http1Variations() []http1Variation {
	return slices.Concat(requestLines(), headerLines(), bodies())
}

func change(name string, apply func(*http1Exchange, *rand.Rand)) http1Variation {
	return http1Variation{name: name, apply: apply}
}

// each has one variation for each text that a part of the request can have.
func each(name string, part func(*http1Exchange) *string, texts ...string) (variations []http1Variation) {
	for _, text := range texts {
		variations = append(variations, change(name+" "+text, func(e *http1Exchange, _ *rand.Rand) { *part(e) = text }))
	}
	return variations
}

func requestLines() []http1Variation {
	get := func(path, expected string) http1Variation {
		return change("GET "+path, func(e *http1Exchange, _ *rand.Rand) {
			e.method, e.path, e.expected = "GET", path, expected
		})
	}
	alpn := func(protocols ...string) http1Variation {
		return change(fmt.Sprint("ALPN ", protocols), func(e *http1Exchange, _ *rand.Rand) { e.protocols = protocols })
	}
	suffix := func(e *http1Exchange) *string { return &e.suffix }
	version := func(e *http1Exchange) *string { return &e.version }
	return slices.Concat(
		each("method", func(e *http1Exchange) *string { return &e.method }, "post", "PUT", "P(ST"),
		each("before the path", func(e *http1Exchange) *string { return &e.prefix },
			"http://localhost", "https://user@localhost:2379", "HTTP://[::1]", "/", "/.", "/a/..", " "),
		each("path", func(e *http1Exchange) *string { return &e.path },
			"/v3beta/kv/txn", "/v3/kv/%74xn", "/%763/kv/txn", "/v3/kv%2Ftxn", "/v3//kv/txn", "/V3/kv/txn", "/v3/kv/%zz"),
		each("after the path", suffix, "?", "?a=b&c", "?a=[1]|{2}^\\`", "?%zz;", "?\xc3\xbc", "#part", "/", " "),
		known(each("after the path", suffix, `?a="b"`, "?<a>", "?\xff")...),
		each("version", version, "HTTP/1.0", "HTTP/2.0", "HTTP/0.9", "http/1.1"),
		known(each("version", version, "HTTP/1.2")...),
		each("start", func(e *http1Exchange) *string { return &e.start }, "\r\n"),
		each("newline", func(e *http1Exchange) *string { return &e.newline }, "\n"),
		known(change("a half-close", func(e *http1Exchange, random *rand.Rand) {
			get("/metrics", "etcd_server_has_leader").apply(e, random)
			e.closesWrites = true
		})),
		[]http1Variation{
			get("/version", "etcdserver"), get("/health", `"true"`), get("/livez", "ok"), get("/%68ealth", `"true"`),
			change("small writes", func(e *http1Exchange, random *rand.Rand) { e.writeBytes = 1 + random.IntN(20) }),
			alpn(), alpn("http/1.0"), alpn("http/1.0", "http/1.1"), alpn("spdy/3"),
		})
}

// lines has one variation for each header line, which replaces earlier ones of that name.
func lines(lines ...string) (variations []http1Variation) {
	for _, line := range lines {
		variations = append(variations, change(line, func(e *http1Exchange, _ *rand.Rand) { e.set(line) }))
	}
	return variations
}

func (e *http1Exchange) set(line string) {
	name, _, _ := strings.Cut(strings.ToLower(line), ":")
	hasName := func(other string) bool { return strings.HasPrefix(strings.ToLower(other), name+":") }
	e.headers = append(slices.DeleteFunc(e.headers, hasName), line)
}

func headerLines() []http1Variation {
	return slices.Concat(
		lines("Host:", "host:localhost:2379", "Host: [::1]", "Host: a,b", "Host: /run/etcd.sock", "Host: run%2Fetcd.sock",
			"Content-Type: application/json; charset=UTF-8", "Content-Type: text/plain", "Content-Type: ;",
			"Content-Type: application/x-www-form-urlencoded", "Content-Type: application/grpc",
			"Content-Encoding: identity", "Accept: text/html", "Accept-Encoding: br", "TE: gzip",
			"Connection: close", "Connection: Keep-Alive", "Connection: Upgrade, HTTP2-Settings", "Upgrade: h2c",
			"Keep-Alive: timeout=5", "Proxy-Connection: keep-alive", "Expect: 100-continue", "Expect: other",
			"Origin: null", "Cookie: a=b", "Authorization:", "User-Agent:", "User-Agent: \xff",
			"X-Forwarded-For: 192.0.2.1", "X-HTTP-Method-Override: POST",
			"Grpc-Timeout:", "Grpc-Timeout: 100S", "Grpc-Timeout: 100000000000u", "Grpc-Timeout: +100S",
			"Grpc-Timeout: 100", "Grpc-Metadata-Note: a", "Grpc-Metadata-Note: \xff", "Grpc-Metadata-Trace-Bin: YQ",
			"Grpc-Metadata-Trace-Bin: !!", "Grpc-Metadata-Content-Length: 1", "Grpc-Metadata-Te: gzip",
			"Grpc-Metadata-Grpc-Encoding: zstd", "Grpc-Metadata-: a",
			"Note:\ta\tb ", "Note: \x01", "Note : a", "Two Words: a", "No colon", ": a", "!#$%&'*+-.^_`|~: a"),
		known(lines("Note: a\r\n folded")...),
		known(change("headers above 16 KiB", func(e *http1Exchange, random *rand.Rand) {
			e.set("Large: " + text(random, letters, 40_000))
		})),
		[]http1Variation{
			change("no Host", func(e *http1Exchange, _ *rand.Rand) { e.headers = e.headers[1:] }),
			change("many headers", func(e *http1Exchange, _ *rand.Rand) {
				for number := range 300 {
					e.set(fmt.Sprint("H", number, ": a"))
				}
			}),
			change("a large header", func(e *http1Exchange, random *rand.Rand) {
				e.set("Large: " + text(random, valueBytes, 10_000))
			}),
		})
}

func bodies() []http1Variation {
	// `size` formats a chunk's size, and `end` follows the last chunk.
	chunked := func(name, size, end string, headers ...string) http1Variation {
		return change(name, func(e *http1Exchange, random *rand.Rand) {
			chunkBytes := 1 + random.IntN(100)
			e.frame = func(body string) ([]string, string) {
				var chunks strings.Builder
				for chunk := range slices.Chunk([]byte(body), max(chunkBytes, len(body)/100)) {
					fmt.Fprintf(&chunks, size+"\r\n%s\r\n", len(chunk), chunk)
				}
				return headers, chunks.String() + "0\r\n" + end
			}
		})
	}
	length := func(formats ...string) http1Variation {
		return change(fmt.Sprint(formats), func(e *http1Exchange, _ *rand.Rand) {
			e.frame = func(body string) (headers []string, _ string) {
				for _, format := range formats {
					headers = append(headers, fmt.Sprintf(format, len(body)))
				}
				return headers, body
			}
		})
	}
	around := func(before, after string) http1Variation {
		return change(before+"JSON"+after, func(e *http1Exchange, _ *rand.Rand) {
			e.edit = func(json string) string { return before + json + after }
		})
	}
	const header = "Transfer-Encoding: chunked"
	return []http1Variation{
		chunked("chunks", "%x", "\r\n", header),
		chunked("chunks in capitals", "%08X", "\r\n", "TRANSFER-ENCODING: CHUNKED"),
		chunked("chunks with a space", "%x ", "\r\n", header),
		chunked("chunk extensions", "%x;a=b", "\r\n", header),
		chunked("trailers", "%x", "Checksum: 1\r\n\r\n", header, "Trailer: Checksum"),
		chunked("chunks and a length", "%x", "\r\n", "Content-Length: 1", header),
		length("content-length:%08d "), length("Content-Length: +%d"), length("Content-Length: %[1]d, %[1]d"),
		length("Content-Length: %d", "Content-Length: %d"),
		around(" \r\n\t", "\r\n"), around("\xef\xbb\xbf", ""), around("", "{}"), around("", "\x00"),
		change("a large value", func(e *http1Exchange, random *rand.Rand) {
			e.value = text(random, valueBytes, random.IntN(100_000))
		}),
	}
}
