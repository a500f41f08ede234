package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"time"
)

func appendCommand(request []byte, words ...string) []byte {
	request = append(strconv.AppendInt(append(request, '*'), int64(len(words)), 10), "\r\n"...)
	for _, word := range words {
		request = append(strconv.AppendInt(append(request, '$'), int64(len(word)), 10), "\r\n"...)
		request = append(append(request, word...), "\r\n"...)
	}
	return request
}

func redisCommand(words ...string) exchange {
	request := appendCommand(make([]byte, 0, 192), words...)
	return func(c *connection) error {
		if _, err := c.Write(request); err != nil {
			return err
		}
		return readRedisReply(c.reader)
	}
}

// newLogin returns nil unless new connections must send AUTH. HTTP sends its credentials with each request.
func newLogin(s settings) exchange {
	if s.User == "" || strings.HasPrefix(s.Workload, "http-") {
		return nil
	}
	return redisCommand("AUTH", s.User, s.Password)
}

// readRedisReply skips one reply. All keys that are read exist, so a null counts as an error.
func readRedisReply(reader *bufio.Reader) (refused error) {
	for left := 1; left > 0; left-- {
		line, err := reader.ReadSlice('\n')
		if err != nil {
			return err
		}
		text := bytes.TrimSpace(line[1:])
		switch line[0] {
		case '-':
			code, _, _ := bytes.Cut(text, []byte(" "))
			refused = refusal(code)
		case '*', '$':
			size, err := strconv.Atoi(string(text))
			if size < 0 {
				refused = refusal("missing value")
			} else if line[0] == '*' {
				left += size
			} else if err == nil {
				_, err = reader.Discard(size + 2)
			}
			if err != nil {
				return err
			}
		}
	}
	return refused
}

func httpRequest(s settings, method, path, body string) exchange {
	login := ""
	if s.User != "" {
		login = "Authorization: Basic " + base64.StdEncoding.EncodeToString([]byte(s.User+":"+s.Password)) + "\r\n"
	}
	const form = "%s %s HTTP/1.1\r\nHost: 127.0.0.1\r\n%sContent-Length: %d\r\n\r\n%s"
	request := fmt.Appendf(nil, form, method, path, login, len(body), body)
	return func(c *connection) error { return httpExchange(c, request) }
}

// dynamoRequest numbers its attempts, as AWS's clients do. A cluster without a password accepts any signature.
func dynamoRequest(operation, body string) exchange {
	const form = "POST / HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/x-amz-json-1.0\r\n" +
		"X-Amz-Target: DynamoDB_20120810.%s\r\n" +
		"Authorization: AWS4-HMAC-SHA256 Credential=dummy/20270101/us-east-1/dynamodb/aws4_request, " +
		"SignedHeaders=host;x-amz-target, Signature=0\r\n" +
		"amz-sdk-invocation-id: %08x-0000-4000-8000-%012x\r\namz-sdk-request: attempt=%d\r\nContent-Length: %d\r\n\r\n%s"
	high, low, attempts := rand.Uint32(), rand.Uint64()>>16, 0
	return func(c *connection) error {
		attempts++
		return httpExchange(c, fmt.Appendf(nil, form, operation, high, low, attempts, len(body), body))
	}
}

func httpExchange(c *connection, request []byte) error {
	if _, err := c.Write(request); err != nil {
		return err
	}
	status, size := 0, 0
	for {
		line, err := c.reader.ReadSlice('\n')
		if err != nil {
			return err
		}
		name, rest, _ := bytes.Cut(bytes.TrimSpace(line), []byte(" "))
		if len(name) == 0 {
			break
		} else if status == 0 && len(rest) >= 3 {
			status, _ = strconv.Atoi(string(rest[:3]))
		} else if bytes.EqualFold(name, []byte("content-length:")) {
			size, _ = strconv.Atoi(string(rest))
		}
	}
	if status/100 == 2 || status == http.StatusMultipleChoices {
		_, err := c.reader.Discard(size)
		return err
	}
	body := make([]byte, size)
	if _, err := io.ReadFull(c.reader, body); err != nil {
		return err
	}
	if bytes.Contains(body, []byte("ThrottlingException")) {
		return refusal("ThrottlingException")
	}
	return refusal("HTTP " + strconv.Itoa(status))
}

// etcdRequests speaks gRPC. As with etcd's client, requests share connections and carry their deadline, and a timeout
// cancels only the request.
func etcdRequests(s settings) func() attempt {
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true)
	transport := &http.Transport{Protocols: &protocols, MaxConnsPerHost: 1, DisableCompression: true}
	return func() attempt {
		method, message := etcdMessage(s)
		frame := append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message))), message...)
		return func(deadline time.Time) error {
			ctx, cancel := context.WithDeadline(context.Background(), deadline)
			defer cancel()
			url := "http://" + s.Addresses[rand.IntN(len(s.Addresses))] + "/etcdserverpb.KV/" + method
			request, _ := http.NewRequestWithContext(ctx, "POST", url, bytes.NewReader(frame))
			request.Header = http.Header{
				"Content-Type": {"application/grpc"}, "Te": {"trailers"}, "Grpc-Timeout": {strconv.Itoa(s.TimeoutMs) + "m"},
			}
			response, err := transport.RoundTrip(request)
			if err == nil {
				defer response.Body.Close()
				_, err = io.Copy(io.Discard, response.Body)
			}
			if !time.Now().Before(deadline) {
				return errTimeout
			} else if err != nil {
				return errConnection
			}
			if status := response.Header.Get("Grpc-Status") + response.Trailer.Get("Grpc-Status"); status != "0" {
				return refusal("gRPC " + status)
			}
			return nil
		}
	}
}

// etcdMessage returns a method and its request in Protocol Buffers. A range of keys takes the place of MGET.
func etcdMessage(s settings) (string, []byte) {
	fields := func(texts ...string) (message []byte) {
		for index, text := range texts {
			message = append(binary.AppendUvarint(append(message, byte(index+1)<<3|2), uint64(len(text))), text...)
		}
		return message
	}
	key := func(number int) string { return fmt.Sprintf("read%06d", number) }
	switch s.Workload {
	case "set":
		return "Put", fields("write"+strconv.Itoa(rand.IntN(s.Keys)), value)
	case "mget":
		first := rand.IntN(s.Keys - keysPerRead)
		return "Range", fields(key(first), key(first+keysPerRead))
	}
	return "Range", fields(key(rand.IntN(s.Keys)))
}
