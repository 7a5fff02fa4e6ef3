// The Go client's part of the job `grpc_endpoints`, which describes the arguments and the steps.
// TLS is a setting of the whole process, so either all of its forms use it or none.
package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	mq "github.com/apache/rocketmq-clients/golang/v5"
	"github.com/apache/rocketmq-clients/golang/v5/credentials"
)

const (
	round     = 4
	limit     = time.Minute
	invisible = 10 * time.Second
	pause     = 200 * time.Millisecond
	idle      = 800 * time.Millisecond
)

var ctx = context.Background()

type form struct {
	name, endpoints string
	sent            int
	acknowledged    sync.Map
	lastError       atomic.Value
}

func main() {
	forms := os.Args[1:]
	mq.EnableSsl = strings.Contains(forms[0], "-tls=")
	if os.Getenv("KIT_DEFAULT_DIAL_TIMEOUT") == "" {
		extendDialTimeout()
	}
	results := make(chan bool)
	for _, word := range forms {
		name, endpoints, _ := strings.Cut(word, "=")
		go func() { results <- (&form{name: name, endpoints: endpoints}).passes() }()
	}
	status := 0
	for range forms {
		if !<-results {
			status = 1
		}
	}
	os.Exit(status)
}

func extendDialTimeout() {
	connect := mq.NewRpcClient // no option of a client changes its dial timeout of 5 s, which is short on a busy machine
	mq.NewRpcClient = func(target string, options ...mq.RpcClientOption) (mq.RpcClient, error) {
		return connect(target, append(options, mq.WithRpcClientConnOption(mq.WithDialTimeout(20*time.Second)))...)
	}
}

func (f *form) passes() bool {
	if err := f.run(); err != nil {
		fmt.Println("FAIL", f.name, err)
		return false
	}
	fmt.Println("PASS", f.name, f.sent, "messages")
	return true
}

func (f *form) run() error {
	user := credentials.SessionCredentials{AccessKey: os.Getenv("ACCESS_KEY"), AccessSecret: os.Getenv("SECRET_KEY")}
	config := mq.Config{Endpoint: f.endpoints, ConsumerGroup: f.name, Credentials: &user}
	producer, err := started(mq.NewProducer(&config, mq.WithTopics(f.name)))
	if err != nil {
		return err
	}
	subscriptions := mq.WithSimpleSubscriptionExpressions(map[string]*mq.FilterExpression{f.name: mq.SUB_ALL})
	consumer, err := started(mq.NewSimpleConsumer(&config, mq.WithSimpleAwaitDuration(5*time.Second), subscriptions))
	if err != nil {
		return err
	}
	go f.receive(consumer)
	if err := f.exchange(producer); err != nil {
		return err
	}
	fmt.Println("READY", f.name)
	for !isStopped() {
		f.send(producer)
		time.Sleep(idle)
	}
	return f.exchange(producer)
}

func started[C interface{ Start() error }](client C, err error) (C, error) {
	if err != nil {
		return client, err
	}
	any(client).(interface{ SetRequestTimeout(time.Duration) }).SetRequestTimeout(20 * time.Second)
	return client, client.Start()
}

func isStopped() bool {
	_, err := os.Stat(os.Getenv("HOME") + "/stopped")
	return err == nil
}

func (f *form) exchange(producer mq.Producer) error {
	for goal, end := f.sent+round, time.Now().Add(limit); f.sent < goal || f.missing() > 0; {
		switch {
		case time.Now().After(end):
			return fmt.Errorf("sent %d of %d, received %d: %v", f.sent, goal, f.sent-f.missing(), f.lastError.Load())
		case f.sent < goal:
			f.send(producer)
		default:
			time.Sleep(pause)
		}
	}
	return nil
}

func (f *form) missing() (count int) {
	for number := range f.sent {
		if _, ok := f.acknowledged.Load(strconv.Itoa(number)); !ok {
			count++
		}
	}
	return count
}

func (f *form) send(producer mq.Producer) {
	if _, err := producer.Send(ctx, &mq.Message{Topic: f.name, Body: []byte(strconv.Itoa(f.sent))}); err != nil {
		f.lastError.Store(err.Error())
	} else {
		f.sent++
	}
	time.Sleep(pause)
}

func (f *form) receive(consumer mq.SimpleConsumer) {
	for {
		messages, err := consumer.Receive(ctx, 32, invisible)
		for _, message := range messages {
			if err = consumer.Ack(ctx, message); err == nil {
				f.acknowledged.Store(string(message.GetBody()), true)
			}
		}
		if err != nil {
			f.lastError.Store(err.Error())
			time.Sleep(pause)
		}
	}
}
