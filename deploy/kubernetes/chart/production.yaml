# An example for production. Replace the image and the addresses.
image: jobserver:0.6.0
settings:
  cluster: {name: shop}
  zookeeper: {hosts: "zk1:2181,zk2:2181,zk3:2181"}
  database: {url: "mysql://db:3306/jobserver"}
  checkpoint: {root: "hdfs://namenode:8020/jobserver"}
