// Command chains generates certificate chains and key files, good and bad, and prints each with Go's verdict as a line
// of JSON. interop/tests/suite/certificates/verdicts.rs compares Kvorum's verdicts with these.
package main

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"flag"
	"net"
	"os"
	"time"
)

// A verdict is one line of the output. All files are PEM.
type verdict struct {
	Name    string `json:"name"`
	Trusted string `json:"trusted,omitempty"`
	Chain   string `json:"chain"`
	// Key is set where the first certificate itself is unusual, so that a handshake with it is worth its time.
	Key string `json:"key,omitempty"`
	// Host is the name that a server's certificate must have; empty for a client's.
	Host string `json:"host,omitempty"`
	// Refusal is Go's error; empty if Go accepts.
	Refusal string `json:"refusal,omitempty"`
}

var output = json.NewEncoder(buffered)
var buffered = bufio.NewWriter(os.Stdout)

func main() {
	seed := flag.Uint64("seed", 1, "chooses the combinations")
	count := flag.Int("combinations", 1000, "how many chains get several random changes")
	flag.Parse()
	switch flag.Arg(0) {
	case "chains":
		singleChanges()
		hostNames()
		nameConstraints()
		choicesOfIssuers()
		combinations(*seed, *count)
	case "damaged":
		damagedCertificates()
	case "keys":
		keyFiles()
	default:
		check(errors.New("usage: chains [flags] chains|damaged|keys"))
	}
	check(buffered.Flush())
}

// judge prints Go's verdict on the certificates that a peer sends. With a key, the peer must also complete a handshake.
func judge(name, host string, trusted, sent [][]byte, peer *key) {
	result := verdict{Name: name, Host: host, Trusted: inPEM("CERTIFICATE", trusted...), Chain: inPEM("CERTIFICATE", sent...)}
	roots, err := verify(host, trusted, sent)
	if peer != nil {
		result.Key = inPEM("PRIVATE KEY", must(x509.MarshalPKCS8PrivateKey(peer.private)))
		if err == nil {
			err = handshake(roots, host, tls.Certificate{Certificate: sent, PrivateKey: peer.private})
		}
	}
	if err != nil {
		result.Refusal = err.Error()
	}
	check(output.Encode(result))
}

// verify does what etcd's NewCertPool and then crypto/tls do.
func verify(host string, trusted, sent [][]byte) (*x509.CertPool, error) {
	options := x509.VerifyOptions{DNSName: host, Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool()}
	if host == "" {
		options.KeyUsages = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	}
	for pool, certificates := range map[*x509.CertPool][][]byte{options.Roots: trusted, options.Intermediates: sent[1:]} {
		for _, der := range certificates {
			certificate, err := x509.ParseCertificate(der)
			if err != nil {
				return nil, err
			}
			pool.AddCert(certificate)
		}
	}
	leaf, err := x509.ParseCertificate(sent[0])
	if err == nil {
		_, err = leaf.Verify(options)
	}
	return options.Roots, err
}

// handshake lets a peer with this identity connect, or be connected to if there is a host.
func handshake(roots *x509.CertPool, host string, identity tls.Certificate) error {
	server := &tls.Config{Certificates: []tls.Certificate{identity}}
	client := &tls.Config{RootCAs: roots, ServerName: host}
	if host == "" {
		own := tls.Certificate{Certificate: [][]byte{newChain(0)[0].encode()}, PrivateKey: curveKeys[0].private}
		server = &tls.Config{Certificates: []tls.Certificate{own}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: roots}
		client.InsecureSkipVerify = true
		client.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &identity, nil }
	}
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	defer listener.Close()
	outgoing := must(net.Dial("tcp", listener.Addr().String()))
	incoming := must(listener.Accept())
	defer outgoing.Close()
	defer incoming.Close()
	check(incoming.SetDeadline(time.Now().Add(time.Minute)))
	served := make(chan error)
	go func() { served <- tls.Server(incoming, server).Handshake() }()
	err := tls.Client(outgoing, client).Handshake()
	return errors.Join(err, <-served)
}

func inPEM(label string, blocks ...[]byte) string {
	var text []byte
	for _, block := range blocks {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: label, Bytes: block})...)
	}
	return string(text)
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
