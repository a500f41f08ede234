package main

import (
	"fmt"
	"log"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync/atomic"
)

const (
	keysPerRead      = 200
	pairsPerPipeline = 10
	itemsPerBatch    = 25
	// The loop takes about a millisecond.
	script = "local sum = 0 for i = 1, 200000 do sum = sum + i end return redis.call('INCR', KEYS[1])"
)

var value = strings.Repeat("v", 100)

// increments counts, for each key, the increments that must have happened, and those that may have.
type increments struct {
	Acknowledged []int32 `json:"acknowledged"`
	Attempted    []int32 `json:"attempted"`
}

func newIncrements(keys int) *increments {
	return &increments{make([]int32, keys), make([]int32, keys)}
}

func (i *increments) begin(key int) { atomic.AddInt32(&i.Attempted[key], 1) }

// end takes back the attempt if the server has refused it for overload, because that promises that nothing was done.
func (i *increments) end(key int, err error) {
	switch err {
	case nil:
		atomic.AddInt32(&i.Acknowledged[key], 1)
	case refusal("OVERLOADED"), refusal("ThrottlingException"):
		atomic.AddInt32(&i.Attempted[key], -1)
	}
}

// counted wraps an exchange that increments one key.
func (i *increments) counted(key int, send exchange) exchange {
	return func(c *connection) error {
		i.begin(key)
		err := send(c)
		i.end(key, err)
		return err
	}
}

// newWorkload returns a function that makes a random request. workloads.py prepares and checks the same keys.
func newWorkload(s settings, counts *increments) func() exchange {
	key := func(prefix string) string { return prefix + strconv.Itoa(rand.IntN(s.Keys)) }
	switch s.Workload {
	case "get":
		return func() exchange { return redisCommand("GET", key("bench:read")) }
	case "set":
		return func() exchange { return redisCommand("SET", key("bench:write"), value) }
	case "mget":
		prepared := make([]exchange, 100)
		for number := range prepared {
			words := []string{"MGET"}
			for range keysPerRead {
				words = append(words, key("bench:read"))
			}
			prepared[number] = redisCommand(words...)
		}
		return func() exchange { return prepared[rand.IntN(len(prepared))] }
	case "counters":
		return func() exchange { return counterPipeline(s.Keys, counts) }
	case "script":
		return func() exchange {
			number := rand.IntN(s.Keys)
			return counts.counted(number, redisCommand("EVAL", script, "1", "strict:count"+strconv.Itoa(number)))
		}
	case "http-get":
		return func() exchange { return httpRequest(s, "GET", key("/v1/buckets/bench/keys/read"), "") }
	case "http-put":
		return func() exchange { return httpRequest(s, "PUT", key("/v1/buckets/bench/keys/write"), value) }
	case "get-item":
		return func() exchange {
			return dynamoRequest("GetItem", fmt.Sprintf(`{"TableName":"items","Key":{"id":{"S":"%s"}}}`, key("")))
		}
	case "batch-get":
		return func() exchange {
			keys := make([]string, itemsPerBatch)
			first := rand.IntN(s.Keys - len(keys))
			for position := range keys {
				keys[position] = fmt.Sprintf(`{"id":{"S":"%d"}}`, first+position)
			}
			return dynamoRequest("BatchGetItem", `{"RequestItems":{"items":{"Keys":[`+strings.Join(keys, ",")+`]}}}`)
		}
	case "scan":
		return func() exchange { return dynamoRequest("Scan", `{"TableName":"items","Limit":100}`) }
	case "update-item":
		const body = `{"TableName":"views","Key":{"id":{"S":"%d"}},"UpdateExpression":"ADD seen :one",` +
			`"ExpressionAttributeValues":{":one":{"N":"1"}}}`
		return func() exchange {
			number := rand.IntN(s.Keys)
			return counts.counted(number, dynamoRequest("UpdateItem", fmt.Sprintf(body, number)))
		}
	}
	log.Fatalf("unknown workload %q", s.Workload)
	return nil
}

// counterPipeline is a rate limiter's request: INCR and EXPIRE for several keys. It fails if any command fails.
func counterPipeline(keys int, counts *increments) exchange {
	var numbers [pairsPerPipeline]int
	var request []byte
	for position := range numbers {
		numbers[position] = rand.IntN(keys)
		key := "bench:count" + strconv.Itoa(numbers[position])
		request = appendCommand(appendCommand(request, "INCR", key), "EXPIRE", key, "86400")
	}
	return func(c *connection) (refused error) {
		for _, number := range numbers {
			counts.begin(number)
		}
		if _, err := c.Write(request); err != nil {
			return err
		}
		for position := range 2 * len(numbers) {
			err := readRedisReply(c.reader)
			if position%2 == 0 {
				counts.end(numbers[position/2], err)
			}
			if _, isRefusal := err.(refusal); isRefusal {
				refused = err
			} else if err != nil {
				return err
			}
		}
		return refused
	}
}
