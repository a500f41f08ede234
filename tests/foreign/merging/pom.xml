<!-- The library of the recipe's Java program. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>quorate</groupId>
    <artifactId>foreign</artifactId>
    <version>1</version>
  </parent>
  <artifactId>merging</artifactId>
  <dependencies>
    <dependency>
      <groupId>tools.jackson.core</groupId>
      <artifactId>jackson-databind</artifactId>
      <version>3.3.0</version>
    </dependency>
  </dependencies>
</project>
