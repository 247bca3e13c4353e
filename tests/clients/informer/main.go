// Runs a client-go informer, as a Kubernetes controller does, and keeps a file equal to its cache.
//
//	informer KUBECONFIG NAMESPACE FILE
//
// The file has a sorted line NAME=VALUE for each ConfigMap of the namespace, with the value of its key "value".
package main

import (
	"context"
	"log"
	"os"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/clientcmd"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func save(store cache.Store, path string) {
	var lines []string
	for _, item := range store.List() {
		object := item.(*unstructured.Unstructured)
		value, _, err := unstructured.NestedString(object.Object, "data", "value")
		check(err)
		lines = append(lines, object.GetName()+"="+value+"\n")
	}
	slices.Sort(lines)
	check(os.WriteFile(path+".new", []byte(strings.Join(lines, "")), 0o644))
	check(os.Rename(path+".new", path))
}

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: informer KUBECONFIG NAMESPACE FILE")
	}
	config, err := clientcmd.BuildConfigFromFlags("", os.Args[1])
	check(err)
	// The typed clients would take minutes to compile.
	resource := schema.GroupVersionResource{Version: "v1", Resource: "configmaps"}
	client := dynamic.NewForConfigOrDie(config).Resource(resource).Namespace(os.Args[2])
	list := func(ctx context.Context, options metav1.ListOptions) (runtime.Object, error) {
		return client.List(ctx, options)
	}

	var store cache.Store
	changed := func(any) { save(store, os.Args[3]) }
	store, informer := cache.NewInformerWithOptions(cache.InformerOptions{
		ListerWatcher: &cache.ListWatch{ListWithContextFunc: list, WatchFuncWithContext: client.Watch},
		ObjectType:    &unstructured.Unstructured{},
		Handler: cache.ResourceEventHandlerFuncs{
			AddFunc:    changed,
			UpdateFunc: func(_, object any) { changed(object) },
			DeleteFunc: changed,
		},
	})
	informer.RunWithContext(context.Background())
}
