package main

import (
	"context"
	"fmt"
	"net"

	apiextensions "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	"k8s.io/apiextensions-apiserver/pkg/apiserver"
	"k8s.io/apiextensions-apiserver/pkg/client/clientset/clientset"
	"k8s.io/apiextensions-apiserver/pkg/cmd/server/options"
	definitions "k8s.io/apiextensions-apiserver/pkg/generated/openapi"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apiserver/pkg/endpoints/openapi"
	genericapiserver "k8s.io/apiserver/pkg/server"
	serveroptions "k8s.io/apiserver/pkg/server/options"
	"k8s.io/apiserver/pkg/storage/storagebackend"
	"k8s.io/apiserver/pkg/util/compatibility"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
)

// storagePrefix precedes all keys, as in a real control plane.
const storagePrefix = "/registry"

// resource is the custom resource that the clients write.
var resource = schema.GroupVersionResource{Group: "test.kvorum.invalid", Version: "v1", Resource: "records"}

// apiServer is how clients reach one of the API servers in this process.
type apiServer struct {
	name    string
	config  *rest.Config
	records dynamic.ResourceInterface
}

// startAPIServer serves custom resources from the cluster at endpoints until ctx ends. Without the watch cache, every list
// and every watch of a client reaches the cluster.
func startAPIServer(ctx context.Context, name string, endpoints []string, watchCache bool) (*apiServer, error) {
	codec := apiserver.Codecs.LegacyCodec(apiextensions.SchemeGroupVersion)
	etcd := serveroptions.NewEtcdOptions(storagebackend.NewDefaultConfig(storagePrefix, codec))
	etcd.StorageConfig.Transport.ServerList = endpoints
	etcd.EnableWatchCache = watchCache

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	serving := serveroptions.NewSecureServingOptions().WithLoopback()
	serving.Listener = listener
	serving.HTTP2MaxStreamsPerConnection = 1000
	serving.ServerCert.CertDirectory = ""
	address := listener.Addr().(*net.TCPAddr).IP
	if err := serving.MaybeDefaultWithSelfSignedCerts("localhost", nil, []net.IP{address}); err != nil {
		return nil, err
	}

	generic := genericapiserver.NewRecommendedConfig(apiserver.Codecs)
	generic.EffectiveVersion = compatibility.DefaultBuildEffectiveVersion()
	generic.MergedResourceConfig = apiserver.DefaultAPIResourceConfigSource()
	names := openapi.NewDefinitionNamer(apiserver.Scheme)
	generic.OpenAPIV3Config = genericapiserver.DefaultOpenAPIV3Config(definitions.GetOpenAPIDefinitions, names)
	if err := etcd.ApplyTo(&generic.Config); err != nil {
		return nil, err
	}
	if err := serving.ApplyTo(&generic.SecureServing, &generic.LoopbackClientConfig); err != nil {
		return nil, err
	}
	config := apiserver.Config{
		GenericConfig: generic,
		ExtraConfig: apiserver.ExtraConfig{
			CRDRESTOptionsGetter: options.NewCRDRESTOptionsGetter(*etcd, nil, nil, generic.StorageObjectCountTracker),
		},
	}
	server, err := config.Complete().New(genericapiserver.NewEmptyDelegate())
	if err != nil {
		return nil, err
	}
	go func() {
		if err := server.GenericAPIServer.PrepareRun().RunWithContext(ctx); err != nil {
			fail(fmt.Errorf("API server %s: %w", name, err))
		}
	}()

	client := rest.CopyConfig(server.GenericAPIServer.LoopbackClientConfig)
	client.QPS = -1 // The load is limited by the answers.
	records, err := dynamic.NewForConfig(client)
	if err != nil {
		return nil, err
	}
	return &apiServer{name, client, records.Resource(resource).Namespace(metav1.NamespaceDefault)}, nil
}

// defineResource creates the custom resource definition through one API server.
func defineResource(ctx context.Context, server *apiServer) error {
	client, err := clientset.NewForConfig(server.config)
	if err != nil {
		return err
	}
	definition := &apiextensions.CustomResourceDefinition{
		ObjectMeta: metav1.ObjectMeta{Name: resource.GroupResource().String()},
		Spec: apiextensions.CustomResourceDefinitionSpec{
			Group: resource.Group,
			Names: apiextensions.CustomResourceDefinitionNames{
				Plural: resource.Resource, Singular: "record", Kind: "Record", ListKind: "RecordList",
			},
			Scope: apiextensions.NamespaceScoped,
			Versions: []apiextensions.CustomResourceDefinitionVersion{{
				Name: resource.Version, Served: true, Storage: true,
				Schema: &apiextensions.CustomResourceValidation{OpenAPIV3Schema: &apiextensions.JSONSchemaProps{
					Type: "object",
					Properties: map[string]apiextensions.JSONSchemaProps{
						"spec": {Type: "object", Properties: map[string]apiextensions.JSONSchemaProps{
							"step":    {Type: "integer"},
							"payload": {Type: "string"},
						}},
					},
				}},
			}},
		},
	}
	return eventually(ctx, func() error {
		_, err := client.ApiextensionsV1().CustomResourceDefinitions().Create(ctx, definition, metav1.CreateOptions{})
		if apierrors.IsAlreadyExists(err) {
			return nil // An attempt that seemed to fail.
		}
		return err
	})
}

// waitUntilServed waits until this API server serves the resource.
func (server *apiServer) waitUntilServed(ctx context.Context) error {
	return eventually(ctx, func() error {
		_, err := server.records.List(ctx, metav1.ListOptions{Limit: 1})
		return err
	})
}
