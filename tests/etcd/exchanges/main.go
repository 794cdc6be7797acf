// Command exchanges sends the same generated exchanges to etcd and to Instar, and fails if etcd serves a
// request that Instar does not. The end-to-end cases in tests/tests/e2e/exchanges.rs run it.
//
// An exchange is one connection with a few requests. A variation changes how they are sent. Each
// variation first runs alone, and then in random combinations. Go's own HTTP/2 framer and HPACK
// decoder read the responses, so the client shares no code with Instar.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"time"
)

// Only a server that hangs reaches this.
const timeout = time.Minute

var isVerbose = flag.Bool("verbose", false, "lists the variations that etcd refuses")

// An exchange runs on a server, and returns nil for each request that was served.
type exchange interface {
	run(to server) []error
}

type variation[E exchange] struct {
	name  string
	apply func(E, *rand.Rand)
	// Whether docs/differences.md gives a reason why Instar does not serve this.
	isKnownDifference bool
}

func known[E exchange](variations ...variation[E]) []variation[E] {
	for at := range variations {
		variations[at].isKnownDifference = true
	}
	return variations
}

// A choice is a variation with the seed of its own random values, so that it stays the same in a
// smaller combination.
type choice[E exchange] struct {
	variation[E]
	seed uint64
}

type server struct {
	address string
	// Nil without TLS.
	tls *tls.Config
}

// dial offers these protocols in ALPN.
func (s server) dial(protocols []string) (net.Conn, error) {
	connection, err := net.DialTimeout("tcp", s.address, timeout)
	if err != nil {
		return nil, err
	}
	if err := connection.SetDeadline(time.Now().Add(timeout)); err != nil || s.tls == nil {
		return connection, err
	}
	config := s.tls.Clone()
	config.NextProtos = protocols
	return tls.Client(connection, config), nil
}

type comparison[E exchange] struct {
	etcd, instar server
	plain        func() E
	variations   []variation[E]
}

// compare returns whether etcd served every request, and the first that only etcd served.
func (c comparison[E]) compare(choices []choice[E]) (isServed bool, difference error) {
	run := func(to server) []error {
		exchange := c.plain()
		for _, choice := range choices {
			choice.apply(exchange, rand.New(rand.NewPCG(choice.seed, 0)))
		}
		return exchange.run(to)
	}
	expected, found := run(c.etcd), run(c.instar)
	for at, err := range found {
		if err != nil && (expected[at] == nil || os.IsTimeout(err)) {
			difference = fmt.Errorf("request %d: etcd: %v; Instar: %w", at+1, expected[at], err)
			break
		}
	}
	return !slices.ContainsFunc(expected, func(err error) bool { return err != nil }), difference
}

// isAlwaysServed repeats the exchange, because a half-close may arrive after the response is sent.
func (c comparison[E]) isAlwaysServed(choices []choice[E]) bool {
	for range 100 {
		if isServed, err := c.compare(choices); !isServed || err != nil {
			return false
		}
	}
	return true
}

// report prints a difference with the fewest variations that still show it.
func (c comparison[E]) report(choices []choice[E], difference error) {
	for at := len(choices) - 1; at >= 0; at-- {
		fewer := slices.Delete(slices.Clone(choices), at, at+1)
		if _, err := c.compare(fewer); err != nil {
			choices, difference = fewer, err
		}
	}
	var names []string
	for _, choice := range choices {
		names = append(names, choice.name)
	}
	fmt.Printf("DIFFERENT with %q: %v\n", names, difference)
}

// run returns the number of unexplained differences.
func (c comparison[E]) run(name string, random *rand.Rand, combinations int) (failures int) {
	if isServed, err := c.compare(nil); !isServed || err != nil {
		log.Fatalf("%s: the plain exchange fails: %v, %v", name, c.plain().run(c.etcd), err)
	}
	var served, refused []variation[E]
	for _, v := range c.variations {
		alone := []choice[E]{{v, random.Uint64()}}
		isServed, err := c.compare(alone)
		switch {
		case v.isKnownDifference:
			if c.isAlwaysServed(alone) {
				fmt.Printf("%q is listed as a difference, but Instar serves it\n", v.name)
				failures++
			}
		case err != nil:
			c.report(alone, err)
			failures++
		case isServed:
			served = append(served, v)
		default:
			refused = append(refused, v)
		}
	}
	servedCombinations := 0
	for range combinations {
		var choices []choice[E]
		for range 2 + random.IntN(5) {
			choices = append(choices, choice[E]{pick(random, served...), random.Uint64()})
		}
		// A refused request must not harm the others on its connection.
		if random.IntN(5) == 0 {
			choices = append(choices, choice[E]{pick(random, refused...), random.Uint64()})
		}
		isServed, err := c.compare(choices)
		if err != nil {
			c.report(choices, err)
			failures++
		} else if isServed {
			servedCombinations++
		}
	}
	if *isVerbose {
		for _, v := range refused {
			fmt.Printf("%s: etcd refuses %q\n", name, v.name)
		}
	}
	fmt.Printf("%s: both serve %d of %d variations, and %d of %d combinations\n",
		name, len(served), len(c.variations), servedCombinations, combinations)
	if servedCombinations < combinations/4 {
		log.Fatalf("%s: etcd serves too few combinations for a comparison", name)
	}
	return failures
}

func pick[T any](random *rand.Rand, items ...T) T {
	return items[random.IntN(len(items))]
}

// text returns `length` bytes of the alphabet.
func text(random *rand.Rand, alphabet string, length int) string {
	bytes := make([]byte, length)
	for at := range bytes {
		bytes[at] = alphabet[random.IntN(len(alphabet))]
	}
	return string(bytes)
}

const letters = "abcdefghijklmnopqrstuvwxyz0123456789"

// valueBytes has every byte that a header's value may have, except white space.
var valueBytes = func() string {
	var bytes []byte
	for code := 0x21; code <= 0xff; code++ {
		if code != 0x7f {
			bytes = append(bytes, byte(code))
		}
	}
	return string(bytes)
}()

func readTLS(cacert, cert, key string) (*tls.Config, error) {
	if cacert == "" {
		return nil, nil
	}
	authority, err := os.ReadFile(cacert)
	if err != nil {
		return nil, err
	}
	config := &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "localhost"}
	if !config.RootCAs.AppendCertsFromPEM(authority) {
		return nil, fmt.Errorf("%s has no certificate", cacert)
	}
	identity, err := tls.LoadX509KeyPair(cert, key)
	config.Certificates = []tls.Certificate{identity}
	return config, err
}

func main() {
	etcdAddress := flag.String("etcd", "", "etcd's address")
	instarAddress := flag.String("instar", "", "Instar's address")
	seed := flag.Uint64("seed", 0, "decides all random values")
	combinations := flag.Int("combinations", 100, "random combinations for each protocol")
	cacert := flag.String("cacert", "", "the servers' CA, which turns TLS on")
	cert := flag.String("cert", "", "the client's certificate")
	key := flag.String("key", "", "the client's key")
	flag.Parse()
	config, err := readTLS(*cacert, *cert, *key)
	if err != nil {
		log.Fatal(err)
	}
	etcd, instar := server{*etcdAddress, config}, server{*instarAddress, config}
	random := rand.New(rand.NewPCG(*seed, 0))
	failures := comparison[*http2Exchange]{etcd, instar, plainHTTP2, http2Variations()}.
		run("HTTP/2", random, *combinations)
	failures += comparison[*http1Exchange]{etcd, instar, plainHTTP1, http1Variations()}.
		run("HTTP/1", random, *combinations)
	if failures > 0 {
		log.Fatalf("%d differences with seed %d", failures, *seed)
	}
}
