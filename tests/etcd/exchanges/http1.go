// Runs an exchange over HTTP/1: two requests to the JSON gateway or another HTTP endpoint.

package main

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
)

type http1Exchange struct {
	protocols             []string
	method, path, version string
	// Before and after the path in the request line.
	prefix, suffix string
	// Before the request line, and at the end of each line.
	start, newline string
	// Whole lines, without the headers that give the body's length.
	headers []string
	value   string
	// A part of the expected response, if it is not the gateway's.
	expected string
	// Changes the JSON.
	edit func(string) string
	// Returns the headers that give the body's length, and the body as it is sent.
	frame      func(body string) ([]string, string)
	writeBytes int
	// Whether the client closes its side of the connection after a request.
	closesWrites bool
}

func withLength(body string) ([]string, string) {
	return []string{fmt.Sprint("Content-Length: ", len(body))}, body
}

func plainHTTP1() *http1Exchange {
	return &http1Exchange{
		protocols: []string{"http/1.1"}, method: "POST", path: "/v3/kv/txn", version: "HTTP/1.1",
		newline: "\r\n", headers: []string{"Host: localhost"}, value: "value", writeBytes: 1 << 20,
		edit: func(json string) string { return json }, frame: withLength,
	}
}

func (e *http1Exchange) request(target string) string {
	var lengths []string
	var body string
	if e.expected == "" {
		lengths, body = e.frame(e.edit(string(must(protojson.Marshal(putAndGet(e.value))))))
	}
	line := fmt.Sprint(e.method, " ", target, " ", e.version)
	lines := slices.Concat([]string{line}, e.headers, lengths, []string{"", body})
	return e.start + strings.Join(lines, e.newline)
}

// An http1Client keeps its connection for as long as the server does.
type http1Client struct {
	server server
	socket net.Conn
	reader *bufio.Reader
}

func (c *http1Client) close() {
	if c.socket != nil {
		c.socket.Close()
		c.socket = nil
	}
}

func (c *http1Client) send(e *http1Exchange, target string) (response *http.Response, body []byte, err error) {
	if c.socket == nil {
		if c.socket, err = c.server.dial(e.protocols); err != nil {
			return nil, nil, err
		}
		c.reader = bufio.NewReader(c.socket)
	}
	// A server may respond and close before it has read everything.
	_, sent := io.WriteString(smallWrites{c.socket, e.writeBytes}, e.request(target))
	if e.closesWrites {
		sent = errors.Join(sent, c.socket.(interface{ CloseWrite() error }).CloseWrite())
	}
	for response == nil || response.StatusCode == http.StatusContinue {
		if response, err = http.ReadResponse(c.reader, &http.Request{Method: e.method}); err != nil {
			c.close()
			return nil, nil, err
		}
	}
	body, err = io.ReadAll(response.Body)
	if response.Close || e.closesWrites || sent != nil || response.StatusCode != http.StatusOK {
		c.close()
	}
	return response, body, err
}

// call follows one redirect, as most clients do.
func (c *http1Client) call(e *http1Exchange) error {
	response, body, err := c.send(e, e.prefix+e.path+e.suffix)
	if err == nil && response.StatusCode == http.StatusTemporaryRedirect {
		response, body, err = c.send(e, response.Header.Get("Location"))
	}
	switch {
	case err != nil:
		return err
	case response.StatusCode != http.StatusOK || !bytes.Contains(body, []byte(e.expected)):
		return fmt.Errorf("%s: %.200q", response.Status, body)
	case e.expected == "":
		return checkValue(protojson.Unmarshal, body, e.value)
	}
	return nil
}

func (e *http1Exchange) run(to server) []error {
	client := http1Client{server: to}
	defer client.close()
	return []error{client.call(e), client.call(e)}
}
