<!-- Ivy settings for benchmarks and tests. Spark's defaults would also contact repos.spark-packages.org. -->
<ivysettings>
  <settings defaultResolver="central"/>
  <resolvers>
    <ibiblio name="central" m2compatible="true"/>
  </resolvers>
</ivysettings>
