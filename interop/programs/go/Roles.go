// Producers and consumers with traces, whose users have one role each, as in Roles.java: Roles NAMESRV PREFIX CASE...
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	rocketmq "github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
	"github.com/apache/rocketmq-client-go/v2/rlog"
)

const timeout = 120 * time.Second

var (
	ctx     = context.Background()
	namesrv = primitive.NewPassthroughResolver([]string{os.Args[1]})
	prefix  = os.Args[2]
	cases   = map[string]func(string){"retry": retry, "orderly": orderly, "txn": transactions, "reply": reply}
)

func main() {
	rlog.SetLogLevel("fatal")
	var running sync.WaitGroup
	var status atomic.Int32
	for _, kind := range os.Args[3:] {
		running.Add(1)
		go func(run func(string), name string) {
			defer running.Done()
			defer func() {
				if failure := recover(); failure != nil {
					status.Store(1)
					fmt.Println("FAIL", name, failure)
				}
			}()
			run(name)
			fmt.Println("PASS", name)
		}(cases[kind], prefix+"-"+kind)
	}
	running.Wait()
	for ; ; time.Sleep(200 * time.Millisecond) {
		if _, err := os.Stat(filepath.Join(os.Getenv("HOME"), "checked")); err == nil {
			os.Exit(int(status.Load()))
		}
	}
}

// The message fails until it is dead-lettered.
func retry(name string) {
	fail(name, consumer.ConsumeRetryLater)
}

// The same, with locks on the queues.
func orderly(name string) {
	fail(name, consumer.SuspendCurrentQueueAMoment, consumer.WithConsumerOrder(true))
}

func fail(name string, result consumer.ConsumeResult, options ...consumer.Option) {
	var attempts atomic.Int32
	consume(name, func(*primitive.MessageExt) consumer.ConsumeResult { attempts.Add(1); return result }, options...)
	must(start(prefix, name).SendSync(ctx, primitive.NewMessage(name, []byte(name))))
	until("a second attempt", func() bool { return attempts.Load() >= 2 })
}

type listener struct{}

func (listener) ExecuteLocalTransaction(message *primitive.Message) primitive.LocalTransactionState {
	if message.GetTags() == "checked" {
		return primitive.UnknowState
	}
	return primitive.CommitMessageState
}

func (listener) CheckLocalTransaction(*primitive.MessageExt) primitive.LocalTransactionState {
	return primitive.CommitMessageState
}

// One is committed at once, the other when the broker checks it.
func transactions(name string) {
	var received sync.Map
	consume(name, func(message *primitive.MessageExt) consumer.ConsumeResult {
		received.Store(message.GetTags(), true)
		return consumer.ConsumeSuccess
	})
	sender := must(rocketmq.NewTransactionProducer(listener{}, producerOptions(prefix, name)...))
	check(sender.Start())
	for _, tag := range []string{"plain", "checked"} {
		must(sender.SendMessageInTransaction(ctx, primitive.NewMessage(name, []byte(name)).WithTag(tag)))
		until("the commit of "+tag, func() bool { _, isThere := received.Load(tag); return isThere })
	}
}

func reply(name string) {
	// This client cannot send requests with traces on.
	sender := must(rocketmq.NewProducer(untracedOptions(prefix, name)...))
	check(sender.Start())
	replier := start(name, name+"-replier")
	consume(name, func(request *primitive.MessageExt) consumer.ConsumeResult {
		response := must(consumer.CreateReplyMessage(request, nil))
		response.Body = []byte("reply")
		if _, err := replier.SendSync(ctx, response); err != nil {
			fmt.Println("INFO reply:", err)
		}
		return consumer.ConsumeSuccess
	})
	// The broker knows the sender only after its first heartbeat.
	until("a reply", func() bool {
		_, err := sender.Request(ctx, 10*time.Second, primitive.NewMessage(name, []byte(name)))
		return err == nil
	})
}

func credentials(user string) primitive.Credentials {
	return primitive.Credentials{AccessKey: user, SecretKey: "secret"}
}

func traces(user, instance string) *primitive.TraceConfig {
	return &primitive.TraceConfig{GroupName: instance, Access: primitive.Local, Resolver: namesrv, Credentials: credentials(user)}
}

func untracedOptions(user, group string) []producer.Option {
	return []producer.Option{producer.WithNsResolver(namesrv), producer.WithGroupName(group), producer.WithInstanceName("p-" + group),
		producer.WithCredentials(credentials(user)), producer.WithSendMsgTimeout(timeout)}
}

func producerOptions(user, group string) []producer.Option {
	return append(untracedOptions(user, group), producer.WithTrace(traces(user, "p-"+group)))
}

func start(user, group string) rocketmq.Producer {
	client := must(rocketmq.NewProducer(producerOptions(user, group)...))
	check(client.Start())
	return client
}

func consume(name string, handle func(*primitive.MessageExt) consumer.ConsumeResult, options ...consumer.Option) {
	client := must(rocketmq.NewPushConsumer(append(options, consumer.WithNsResolver(namesrv), consumer.WithGroupName(name),
		consumer.WithInstance(name), consumer.WithCredentials(credentials(name)), consumer.WithTrace(traces(name, name)),
		consumer.WithConsumeFromWhere(consumer.ConsumeFromFirstOffset), consumer.WithMaxReconsumeTimes(1))...))
	check(client.Subscribe(name, consumer.MessageSelector{}, func(_ context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
		return handle(messages[0]), nil
	}))
	check(client.Start())
}

func until(what string, condition func() bool) {
	for end := time.Now().Add(timeout); !condition(); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(end) {
			panic(errors.New("timed out waiting for " + what))
		}
	}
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
