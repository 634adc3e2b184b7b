// The usual clients of Redis (go-redis), PostgreSQL (pgx), NATS (nats.go) and RabbitMQ (amqp091-go) with their default settings, to run beside
// a connector. SYSTEM is redis, sentinel (the primary is called main), cluster, postgres, nats or rabbitmq; ADDRESS is a URL, or for
// sentinel and cluster host:port. Each ends with its standard input.
//
//	usual SYSTEM ADDRESS save NAME      for each line N, stores the key NAME-N; answers ok or the error
//	usual SYSTEM ADDRESS publish TOPIC  publishes each line; answers ok or the error
//	usual SYSTEM ADDRESS consume TOPIC  prints ready, and each event, which it acknowledges after a line of input
//	usual postgres URL query SQL [JSON] prints the rows as Dapr's binding does
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/redis/go-redis/v9"
)

const group = "usual"
const pause = 100 * time.Millisecond

var ctx = context.Background()

// The lines of the standard input.
var input = make(chan string, 1<<16)

func must[T any](value T, err error) T {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	return value
}

func main() {
	system, address, verb, name := os.Args[1], os.Args[2], os.Args[3], os.Args[4]
	if verb == "query" {
		query(address, name, os.Args[5:])
		return
	}
	go func() {
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			input <- lines.Text()
		}
		os.Exit(0)
	}()
	switch system {
	case "postgres":
		pool := must(pgxpool.New(ctx, address))
		must(pool.Exec(ctx, "CREATE TABLE IF NOT EXISTS "+name+" (key text PRIMARY KEY)"))
		each(func(line string) error {
			_, err := pool.Exec(ctx, "INSERT INTO "+name+" VALUES ($1)", name+"-"+line)
			return err
		})
	case "nats":
		useNats(address, verb, name)
	case "rabbitmq":
		useRabbit(address, verb, name)
	default:
		useRedis(system, address, verb, name)
	}
}

func each(write func(line string) error) {
	for line := range input {
		if err := write(line); err != nil {
			fmt.Println(strings.ReplaceAll(err.Error(), "\n", " "))
		} else {
			fmt.Println("ok")
		}
	}
}

// Shows an event, waits until the test has handled it, and acknowledges it. The line "last" ends the program then.
func handle(event any, acknowledge func() error) error {
	fmt.Println(event)
	if <-input == "last" {
		defer os.Exit(0)
	}
	return acknowledge()
}

func useRedis(system, address, verb, name string) {
	var client redis.UniversalClient
	switch system {
	case "sentinel":
		client = redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "main", SentinelAddrs: []string{address}})
	case "cluster":
		client = redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{address}})
	default:
		client = redis.NewClient(must(redis.ParseURL(address)))
	}
	switch verb {
	case "save":
		each(func(line string) error { return client.HSet(ctx, name+"-"+line, "data", line).Err() })
	case "publish":
		each(func(line string) error {
			return client.XAdd(ctx, &redis.XAddArgs{Stream: name, Values: []string{"data", line}}).Err()
		})
	}
	client.XGroupCreateMkStream(ctx, name, group, "0")
	fmt.Println("ready")
	// After an error it reads its own pending entries first, as Redis's manual shows.
	for from := ">"; ; {
		streams, err := client.XReadGroup(ctx, &redis.XReadGroupArgs{
			Group: group, Consumer: fmt.Sprint(os.Getpid()), Streams: []string{name, from}, Count: 1, Block: time.Second,
		}).Result()
		if err == redis.Nil || err == nil && len(streams[0].Messages) == 0 {
			from = ">"
			continue
		}
		if err == nil {
			entry := streams[0].Messages[0]
			acknowledge := func() error { return client.XAck(ctx, name, group, entry.ID).Err() }
			if data, found := entry.Values["data"]; found {
				err = handle(data, acknowledge)
			} else {
				err = acknowledge()
			}
		}
		if err != nil {
			time.Sleep(pause)
			client.XGroupCreateMkStream(ctx, name, group, "0")
			from = "0"
		}
	}
}

func useNats(address, verb, topic string) {
	client := must(jetstream.New(must(nats.Connect(address, nats.MaxReconnects(-1)))))
	if verb == "publish" {
		each(func(line string) error {
			_, err := client.Publish(ctx, topic, []byte(line))
			return err
		})
	}
	stream, _, _ := strings.Cut(topic, ".")
	config := jetstream.ConsumerConfig{Durable: group, FilterSubject: topic, AckWait: 3 * time.Second}
	consumer := must(client.CreateOrUpdateConsumer(ctx, stream, config))
	fmt.Println("ready")
	for {
		message, err := consumer.Next(jetstream.FetchMaxWait(time.Second))
		if err != nil {
			time.Sleep(pause)
			client.CreateOrUpdateConsumer(ctx, stream, config)
			continue
		}
		handle(string(message.Data()), func() error { return message.DoubleAck(ctx) })
	}
}

// Connects to the first of the nodes that responds, and declares the topic. The library does not reconnect by itself.
func dialRabbit(urls, topic string) (connection *amqp.Connection, channel *amqp.Channel, err error) {
	for url := range strings.SplitSeq(urls, ",") {
		if connection, err = amqp.Dial(url); err != nil {
			continue
		}
		if channel, err = connection.Channel(); err == nil {
			err = errors.Join(channel.Confirm(false), channel.ExchangeDeclare(topic, "fanout", true, false, false, false, nil))
		}
		if err == nil {
			return connection, channel, nil
		}
		connection.Close()
	}
	return nil, nil, err
}

func useRabbit(urls, verb, topic string) {
	if verb == "publish" {
		var channel *amqp.Channel
		each(func(line string) (err error) {
			if channel == nil || channel.IsClosed() {
				if _, channel, err = dialRabbit(urls, topic); err != nil {
					return err
				}
			}
			return publishConfirmed(channel, topic, line)
		})
	}
	ready := sync.OnceFunc(func() { fmt.Println("ready") })
	for ; ; time.Sleep(pause) {
		if connection, channel, err := dialRabbit(urls, topic); err == nil {
			consumeRabbit(channel, topic, ready)
			connection.Close()
		}
	}
}

func publishConfirmed(channel *amqp.Channel, topic, line string) error {
	message := amqp.Publishing{DeliveryMode: amqp.Persistent, Body: []byte(line)}
	confirmation, err := channel.PublishWithDeferredConfirm(topic, "", false, false, message)
	if err != nil {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	if confirmed, _ := confirmation.WaitContext(limited); !confirmed {
		return errors.New("not confirmed")
	}
	return nil
}

// Reads until the channel or the consumer ends, with the connector's prefetch limit.
func consumeRabbit(channel *amqp.Channel, topic string, ready func()) {
	queue := group + "-" + topic
	_, err := channel.QueueDeclare(queue, true, false, false, false, amqp.Table{amqp.QueueTypeArg: amqp.QueueTypeQuorum})
	if errors.Join(err, channel.QueueBind(queue, "", topic, false, nil), channel.Qos(2, 0, false)) != nil {
		return
	}
	deliveries, err := channel.Consume(queue, "", false, false, false, false, nil)
	if err != nil {
		return
	}
	ready()
	for delivery := range deliveries {
		if handle(string(delivery.Body), func() error { return delivery.Ack(false) }) != nil {
			return
		}
	}
}

func query(url, sql string, params []string) {
	var values []any
	for _, text := range params {
		must(0, json.Unmarshal([]byte(text), &values))
	}
	table := []any{}
	rows := must(must(pgxpool.New(ctx, url)).Query(ctx, sql, values...))
	for rows.Next() {
		table = append(table, must(rows.Values()))
	}
	fmt.Println(string(must(json.Marshal(must(table, rows.Err())))))
}
