// Package proto holds the messages, encodings and types that all other folders share.
//
// # This folder
//
//	pontoonpb  messages between nodes, stored records, and the services for operators; generated from the .proto files
//	callspb    the messages of package client, also generated; they have few dependencies
//	ids        IDs, keys, spans, descriptors and errors
//	wire       translates between ids and pontoonpb
//	kvwire     encodes and decodes lists without copying their values
//	protoscan  reads protobuf messages without generated code
//
// It may import no other folder.
package proto
