// go-redis. tests/foreign/test_sentinel.py describes the input and output.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

func main() {
	ctx, password := context.Background(), os.Getenv("JOBS_PASSWORD")
	client := redis.NewFailoverClient(&redis.FailoverOptions{
		MasterName:       "mymaster",
		SentinelAddrs:    strings.Split(os.Getenv("JOBS_SENTINELS"), ","),
		Username:         os.Getenv("JOBS_USER"),
		SentinelUsername: os.Getenv("JOBS_USER"),
		Password:         password,
		SentinelPassword: password,
		// It leaves a frozen Sentinel only if its question times out within DialTimeout. Both default to 5 s.
		ReadTimeout: time.Second,
	})
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if err := client.Set(ctx, "app:go-redis", lines.Text(), 0).Err(); err != nil {
			fmt.Println("failed:", err)
		} else if found, err := client.Get(ctx, "app:go-redis").Result(); err != nil {
			fmt.Println("failed:", err)
		} else if found != lines.Text() {
			fmt.Println("wrong")
		} else {
			fmt.Println("accepted")
		}
	}
}
