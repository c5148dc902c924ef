// Counts through Sentinel with go-redis. See ../failover.rs.
package main

import (
	"fmt"
	"os"
	"strings"
	"time"

	"gopkg.in/redis.v5"
)

func count(client *redis.Client, key string) (int64, error) {
	if err := client.Get(key).Err(); err != nil && err != redis.Nil {
		return 0, err
	}
	return client.Incr(key).Result()
}

func main() {
	nodes := strings.Fields(os.Getenv("APP_ADDRESSES"))
	client := redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "mymaster", SentinelAddrs: nodes})
	for {
		if number, err := count(client, os.Args[1]); err != nil {
			fmt.Println("error:", err)
		} else {
			fmt.Println(number)
		}
		time.Sleep(100 * time.Millisecond)
	}
}
